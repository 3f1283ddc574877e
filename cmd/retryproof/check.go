package main

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/checkconfig"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/checkurl"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/yamlfile"
	"github.com/retryproof/retryproof/patterns/check"
)

// checkCommand groups the configuration checker and the API checker.
type checkCommand struct {
	Config checkConfigCommand `cmd:"" help:"Check that timeouts, leases and retention periods are safe together. Exits 1 on an unsafe setting."`
	URL    checkurl.Command   `cmd:"" name:"url" help:"Test a running API with duplicate, concurrent and interrupted requests. Exits 1 if it is not idempotent, and 3 if the result is inconclusive."`
}

// checkConfigCommand checks that the timeouts, leases and retention periods in a configuration file
// are safe in combination.
type checkConfigCommand struct {
	File string `arg:"" name:"FILE" help:"YAML or JSON file like examples/check/payments.json, or - for standard input."`
	cli.FormatFlag
}

// Run checks the configuration file against every safety rule and prints the results. It returns an
// error if any setting is unsafe.
func (c *checkConfigCommand) Run(out cli.Output) error {
	file, err := yamlfile.Read(c.File)
	if err != nil {
		return cli.Misusef("%w (check config takes a YAML or JSON file, or - for standard input)", err)
	}

	config, err := checkconfig.Parse(c.File, file)
	if err != nil {
		return err
	}

	report := config.Report()
	failed := report.Errors()
	if c.Format == "json" {
		err = out.JSON(struct {
			File string `json:"file"`
			OK   bool   `json:"ok"`
			check.Report
		}{c.File, len(failed) == 0, report})
	} else {
		printReport(out.Stdout, c.File, report)
	}

	if len(failed) == 0 {
		return err
	}

	var codes []string
	for _, f := range failed {
		codes = append(codes, f.Code)
	}

	return errors.Join(err,
		fmt.Errorf("check: %s: %d failed: %s", c.File, len(failed), strings.Join(codes, ", ")))
}

func printReport(w io.Writer, file string, r check.Report) {
	for _, f := range r.Findings {
		fmt.Fprintf(w, "%-8s %s: %s\n         %s\n         %s\n         %s\n",
			f.Severity, f.Code, f.Formula, f.Numbers, f.Impact, f.Page)
	}

	for _, h := range r.Passed {
		fmt.Fprintf(w, "%-8s %s: %s\n         %s\n", "pass", h.Code, h.Formula, h.Numbers)
	}

	if len(r.NotDescribed) > 0 {
		fmt.Fprintf(w, "sections missing from the configuration, so not checked: %s\n", strings.Join(r.NotDescribed, ", "))
	}

	failed := len(r.Errors())
	fmt.Fprintf(w, "%s: %d errors, %d warnings, %d passed\n",
		file, failed, len(r.Findings)-failed, len(r.Passed))
}
