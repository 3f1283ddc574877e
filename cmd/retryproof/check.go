package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/checkurl"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/patterns/check"
)

// checkCommand checks settings, and running servers.
type checkCommand struct {
	Config checkConfigCommand `cmd:"" help:"Check the settings of a whole path against each other: the two formulas, leases, windows, memories. Exit 1 when one is refused."`
	URL    checkurl.Command   `cmd:"" name:"url" help:"Send a request twice, at once, cut off, changed … and count what happens. Exit 1 when it can happen twice."`
}

// checkConfigCommand checks the settings of a path.
type checkConfigCommand struct {
	File string `arg:"" name:"FILE" help:"A JSON file, or - for standard input; examples/check/payments.json shows every member."`
	cli.FormatFlag
}

// Run prints what fails and what holds; refused settings end it with an error.
func (c *checkConfigCommand) Run(out cli.Output) error {
	file, err := c.read(os.Stdin)
	if err != nil {
		return cli.Misusef("%w (check config takes a JSON file, or - for standard input)", err)
	}
	config, err := check.Parse(file)
	if err != nil {
		return cli.Misusef("%s: %s", c.File, strings.ReplaceAll(err.Error(), "check: ", ""))
	}
	report := config.Report()
	refused := report.Refused()
	if c.Format == "json" {
		err = out.JSON(struct {
			File string `json:"file"`
			OK   bool   `json:"ok"`
			check.Report
		}{c.File, len(refused) == 0, report})
	} else {
		printReport(out.Stdout, c.File, report)
	}
	if len(refused) == 0 {
		return err
	}
	codes := make([]string, 0, len(refused))
	for _, f := range refused {
		codes = append(codes, f.Code)
	}
	return errors.Join(err, fmt.Errorf("check: %s: %d refused: %s", c.File, len(refused), strings.Join(codes, ", ")))
}

// read reads one byte more than check.Parse takes, so that it can say so.
func (c *checkConfigCommand) read(from io.Reader) ([]byte, error) {
	if c.File != "-" {
		f, err := os.Open(c.File)
		if err != nil {
			return nil, err
		}
		defer func() { _ = f.Close() }() // it was only read
		from = f
	}
	return io.ReadAll(io.LimitReader(from, check.MaxFile+1))
}

func printReport(w io.Writer, file string, r check.Report) {
	for _, f := range r.Findings {
		fmt.Fprintf(w, "%-8s %s: %s\n         %s\n         %s\n         %s\n", f.Severity, f.Code, f.Formula, f.Numbers, f.Harm, f.Page)
	}
	for _, h := range r.Held {
		fmt.Fprintf(w, "%-8s %s: %s\n         %s\n", "holds", h.Code, h.Formula, h.Numbers)
	}
	if len(r.NotDescribed) > 0 {
		fmt.Fprintf(w, "nothing is said of: %s\n", strings.Join(r.NotDescribed, ", "))
	}
	refused := len(r.Refused())
	fmt.Fprintf(w, "%s: %d refused, %d warnings, %d hold\n", file, refused, len(r.Findings)-refused, len(r.Held))
}
