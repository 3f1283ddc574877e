// Package checkurl implements the check url command, which tests a running API for idempotency.
package checkurl

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/patterns/check"
)

// Command sends duplicate, concurrent and interrupted requests and counts their side effects. The
// inFlight flags match curl's, so a curl command can be pasted after "check url".
type Command struct {
	URL     string   `arg:"" optional:"" help:"Endpoint to test, or a complete curl command."`
	Method  string   `name:"request" short:"X" help:"HTTP method. Default: POST."`
	Headers []string `name:"header" short:"H" sep:"none" help:"Request header, as 'Name: value'. Repeatable."`
	Body    []string `name:"data" short:"d" sep:"none" aliases:"body,data-raw,data-binary,json" help:"Request body, or @FILE. {unique} is replaced with a new value in each experiment."`
	Recipe  string   `help:"YAML file with these settings, or a built-in recipe: retryproof, stripe or plain. Flags override it."`

	Count       string        `help:"Path or URL that lists the created records, such as /orders. Without it, distinct IDs in responses are counted, which can miss duplicates."`
	Select      string        `help:"JSONPath of the items to count in the --count response ($.orders[*]), or of a number ($.total)."`
	CountBy     string        `name:"count-command" help:"Shell command that prints the number of created records, such as a psql query."`
	ID          string        `name:"id" help:"JSONPath of the record ID in a response. Default: $.id."`
	OtherBody   string        `help:"Body of a different valid request. Default: the JSON body with its first number incremented."`
	OtherCaller []string      `sep:"none" help:"Header that authenticates a second caller, such as 'Authorization: Bearer …'."`
	KeyHeader   string        `help:"Name of the idempotency key header. Default: Idempotency-Key."`
	Outage      string        `help:"Shell command that makes the server return 5xx, for example by stopping its database. Enables the server-error experiment."`
	Repair      string        `help:"Shell command that reverses --outage."`
	Restart     string        `help:"Shell command that kills and restarts the server. Enables the server-killed experiment."`
	Lifetime    time.Duration `help:"How long the server stores responses. The checker waits this long, then verifies that a retry is still deduplicated."`

	Only        []string `help:"Run only these experiments."`
	List        bool     `help:"List the experiments."`
	DryRun      bool     `help:"Print the requests without sending them."`
	IOwnThis    string   `name:"i-own-this" help:"Origin of a remote target, such as https://api.example.com. Required outside loopback, because the requests have real side effects." placeholder:"URL"`
	MaxRequests int      `help:"Maximum number of requests to send." default:"200"`
	Format      string   `help:"Output format: text, json or junit." enum:"text,json,junit" default:"text"`

	curlFlags
}

// checkOwnership rejects a remote target unless --i-own-this names its origin.
func (c *Command) checkOwnership(raw string) error {
	u, err := url.Parse(raw)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return fmt.Errorf("%q is not an http or https URL", cli.Redacted(raw))
	}
	if c.DryRun || cli.Loopback(u.Hostname()) {
		return nil
	}
	if origin := u.Scheme + "://" + u.Host; strings.TrimSuffix(c.IOwnThis, "/") != origin {
		return fmt.Errorf("%s is a remote host and the requests have real side effects: pass --i-own-this %s if you own it",
			u.Host, origin)
	}

	return nil
}

// result is the outcome of one experiment.
type result struct {
	experiment
	// Page is the URL of the finding's documentation.
	Page string `json:"page"`
	// Severity is empty if the experiment passed or was skipped.
	Severity check.Severity `json:"severity,omitempty"`
	// Observed describes the incorrect behaviour that was seen.
	Observed string `json:"came,omitempty"`
	// Skipped is the reason the experiment did not run.
	Skipped string `json:"skipped,omitempty"`
}

// Run executes the selected experiments and prints a report.
func (c *Command) Run(ctx context.Context, out cli.Output) error {
	if c.List {
		for _, e := range experiments {
			fmt.Fprintf(out.Stdout, "%-16s %s\n", e.Code, e.Sent)
		}
		return nil
	}

	for _, code := range c.Only {
		if !slices.ContainsFunc(experiments, func(e experiment) bool { return e.Code == code }) {
			return cli.Misusef("--only %s: unknown experiment (see --list)", code)
		}
	}

	r, err := c.read()
	if err == nil {
		err = c.checkOwnership(r.URL)
	}
	if err != nil {
		return cli.Misuse(err)
	}

	p, err := newProber(r, c, out)
	if err != nil {
		return cli.Misuse(err)
	}
	if err := p.baseline(ctx); err != nil {
		return fmt.Errorf("check url: %w (%d requests were sent)", err, p.sent.Load())
	}

	var results []result
	for _, e := range experiments {
		if len(c.Only) > 0 && !slices.Contains(c.Only, e.Code) {
			continue
		}
		got, err := p.try(ctx, e)
		if err != nil {
			err = fmt.Errorf("check url: %s: %w (%d requests were sent)", e.Code, err, p.sent.Load())
			return errors.Join(c.print(out, p, results), err)
		}
		results = append(results, got)
	}

	if c.DryRun {
		return nil
	}

	err = c.print(out, p, results)
	var failed []string
	for _, r := range results {
		if r.Severity == check.Error {
			failed = append(failed, r.Code)
		}
	}

	if len(failed) > 0 {
		err = errors.Join(err, fmt.Errorf("check url: %s: %s", r.URL, strings.Join(failed, ", ")))
	}

	return err
}

func (c *Command) print(out cli.Output, p *prober, results []result) error {
	switch c.Format {
	case "json":
		return out.JSON(map[string]any{
			"url":        p.URL,
			"requests":   p.sent.Load(),
			"counted_by": p.countedBy(),
			"results":    results,
		})
	case "junit":
		return printJUnit(out, results)
	}

	found := map[check.Severity]int{}
	for _, r := range results {
		found[r.Severity]++
		switch {
		case r.Skipped != "":
			fmt.Fprintf(out.Stdout, "%-8s %s: %s\n", "skipped", r.Code, r.Skipped)
		case r.Severity == "":
			fmt.Fprintf(out.Stdout, "%-8s %s\n", "pass", r.Code)

		default:
			fmt.Fprintf(out.Stdout, "%-8s %s\n", r.Severity, r.Code)
			for _, line := range [][2]string{
				{"sent:", r.Sent},
				{"observed:", r.Observed},
				{"impact:", r.Impact},
				{"fix:", r.Fix},
				{"details:", r.Page},
				{"source:", r.Source},
			} {
				fmt.Fprintf(out.Stdout, "         %-9s %s\n", line[0], line[1])
			}
		}
	}

	fmt.Fprintf(out.Stdout, "%s: %d requests; side effects counted by %s\n",
		p.URL, p.sent.Load(), p.countedBy())
	fmt.Fprintf(out.Stdout, "findings: %d errors, %d warnings\n", found[check.Error], found[check.Warn])
	return nil
}

// printJUnit writes the results as a JUnit XML test suite.
func printJUnit(out cli.Output, results []result) error {
	type message struct {
		Text string `xml:"message,attr"`
	}

	type testcase struct {
		Name    string   `xml:"name,attr"`
		Failure *message `xml:"failure,omitempty"`
		Skipped *message `xml:"skipped,omitempty"`
		Out     string   `xml:"system-out,omitempty"`
	}

	suite := struct {
		XMLName  xml.Name   `xml:"testsuite"`
		Name     string     `xml:"name,attr"`
		Tests    int        `xml:"tests,attr"`
		Failures int        `xml:"failures,attr"`
		Skipped  int        `xml:"skipped,attr"`
		Cases    []testcase `xml:"testcase"`
	}{Name: "retryproof check url", Tests: len(results)}

	for _, r := range results {
		t, summary := testcase{Name: r.Code}, r.Observed+": "+r.Impact+"; "+r.Page
		switch {
		case r.Skipped != "":
			suite.Skipped++
			t.Skipped = &message{r.Skipped}
		case r.Severity == check.Error:
			suite.Failures++
			t.Failure = &message{summary}
		case r.Severity != "": // JUnit has no warnings
			t.Out = summary
		}

		suite.Cases = append(suite.Cases, t)
	}

	e := xml.NewEncoder(out.Stdout)
	e.Indent("", "  ")
	return errors.Join(e.Encode(suite), e.Close())
}
