package main

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
)

// suite is a report in JUnit's XML, as Maven writes one for each class.
type suite struct {
	Name  string `xml:"name,attr"`
	Cases []struct {
		Name    string   `xml:"name,attr"`
		Failure *problem `xml:"failure"`
		Error   *problem `xml:"error"`
		Skipped *problem `xml:"skipped"`
	} `xml:"testcase"`
}

type problem struct {
	Message string `xml:"message,attr"`
	Text    string `xml:",chardata"`
}

// readJUnit reads the reports in a folder, prints failures in full and a line for each class.
func readJUnit(folder string, out io.Writer) ([]Result, error) {
	files, err := filepath.Glob(filepath.Join(folder, "TEST-*.xml"))
	if err != nil {
		return nil, err
	}
	var results []Result
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		var s suite
		if err := xml.Unmarshal(data, &s); err != nil { //nolint:gosec // reports of our own tests
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		var class []Result
		for _, c := range s.Cases {
			r := Result{Package: s.Name, Test: c.Name, Outcome: Passed}
			switch failed := cmp.Or(c.Failure, c.Error); {
			case failed != nil:
				r.Outcome = Failed
				fmt.Fprintf(out, "not ok %s %s\n     %s\n", s.Name, c.Name, strings.TrimSpace(failed.Text))
			case c.Skipped != nil:
				r.Outcome, r.Reason = Skipped, c.Skipped.Message
			}
			class = append(class, r)
		}
		fmt.Fprintf(out, "%s: %s\n", s.Name, count(class))
		results = append(results, class...)
	}
	return results, nil
}
