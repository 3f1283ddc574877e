// Package checkurl is retryproof check url: it finds out whether a running API can be charged twice.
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

// Command sends a request the way that networks and people do. The flags that say what
// the request is have curl's names, so that a curl command can be pasted behind "check url".
type Command struct {
	URL     string   `arg:"" optional:"" help:"Where the request goes; or a whole curl command, pasted."`
	Method  string   `name:"request" short:"X" help:"Method. POST by default."`
	Headers []string `name:"header" short:"H" sep:"none" help:"A header of the request, 'Name: value'."`
	Body    []string `name:"data" short:"d" sep:"none" aliases:"body,data-raw,data-binary,json" help:"Its body, or @FILE. {unique} in it is another text in each experiment."`
	Recipe  string   `help:"A YAML file with all this, or one that ships: retryproof, stripe, plain. Flags win."`

	Count       string        `help:"A path or URL that shows the effects, such as /orders. Without it the ids in the answers are counted, which is weaker."`
	Select      string        `help:"Which part of that to count, in JSONPath: $.orders[*], or a number such as $.total."`
	CountBy     string        `name:"count-command" help:"A shell command that prints the number of effects, such as a psql query."`
	ID          string        `name:"id" help:"Where an answer has its id, in JSONPath. $.id by default."`
	OtherBody   string        `help:"The body of a different request. By default a number in the JSON is raised by one."`
	OtherCaller []string      `sep:"none" help:"A header that makes another caller, such as 'Authorization: Bearer …'."`
	KeyHeader   string        `help:"The header with the key. Idempotency-Key by default."`
	Outage      string        `help:"A shell command after which the server answers 5xx, such as one that stops its database, for the experiment server-error."`
	Repair      string        `help:"The shell command that ends the outage."`
	Restart     string        `help:"A shell command that kills the server and starts it again, for the experiment server-killed."`
	Lifetime    time.Duration `help:"How long the server keeps answers, if you want to wait for it: a repeat after it must not run again."`

	Only        []string `help:"Only these experiments."`
	List        bool     `help:"List the experiments."`
	DryRun      bool     `help:"Print what would be sent, and send nothing."`
	IOwnThis    string   `name:"i-own-this" help:"The URL's origin, such as https://api.example.com, where it is not this machine: the requests have real effects there." placeholder:"URL"`
	MaxRequests int      `help:"Stop after so many requests." default:"200"`
	Format      string   `help:"text, json or junit." enum:"text,json,junit" default:"text"`

	curlFlags
}

// mine refuses other people's servers.
func (c *Command) mine(raw string) error {
	u, err := url.Parse(raw)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return fmt.Errorf("%q is not an http or https URL", cli.Redacted(raw))
	}
	if c.DryRun || cli.Loopback(u.Hostname()) {
		return nil
	}
	if origin := u.Scheme + "://" + u.Host; strings.TrimSuffix(c.IOwnThis, "/") != origin {
		return fmt.Errorf("%s is not this machine, and the requests have real effects there: give --i-own-this %s if it is yours", u.Host, origin)
	}
	return nil
}

// result is what one experiment has shown.
type result struct {
	experiment
	// Page explains the finding.
	Page string `json:"page"`
	// Severity is refuse or warn, and empty when all is well.
	Severity check.Severity `json:"severity,omitempty"`
	// Came is what happened.
	Came string `json:"came,omitempty"`
	// Skipped says why it was not tried.
	Skipped string `json:"skipped,omitempty"`
}

// Run tries everything and reports.
func (c *Command) Run(ctx context.Context, out cli.Output) error {
	if c.List {
		for _, e := range experiments {
			fmt.Fprintf(out.Stdout, "%-16s %s\n", e.Code, e.Sent)
		}
		return nil
	}
	for _, code := range c.Only {
		if !slices.ContainsFunc(experiments, func(e experiment) bool { return e.Code == code }) {
			return cli.Misusef("--only %s: there is no such experiment (--list shows them)", code)
		}
	}
	r, err := c.read()
	if err == nil {
		err = c.mine(r.URL)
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
	var refused []string
	for _, r := range results {
		if r.Severity == check.Refuse {
			refused = append(refused, r.Code)
		}
	}
	if len(refused) > 0 {
		err = errors.Join(err, fmt.Errorf("check url: %s: %s", r.URL, strings.Join(refused, ", ")))
	}
	return err
}

func (c *Command) print(out cli.Output, p *prober, results []result) error {
	switch c.Format {
	case "json":
		return out.JSON(map[string]any{"url": p.URL, "requests": p.sent.Load(), "counted_by": p.countedBy(), "results": results})
	case "junit":
		return printJUnit(out, results)
	}
	found := map[check.Severity]int{}
	for _, r := range results {
		found[r.Severity]++
		switch {
		case r.Skipped != "":
			fmt.Fprintf(out.Stdout, "%-8s %s: %s\n", "not done", r.Code, r.Skipped)
		case r.Severity == "":
			fmt.Fprintf(out.Stdout, "%-8s %s\n", "holds", r.Code)
		default:
			fmt.Fprintf(out.Stdout, "%-8s %s\n         sent:  %s\n         came:  %s\n         harm:  %s\n         mend:  %s\n                %s\n         says:  %s\n",
				r.Severity, r.Code, r.Sent, r.Came, r.Harm, r.Mend, r.Page, r.Source)
		}
	}
	fmt.Fprintf(out.Stdout, "%s: %d requests; effects counted by %s\n", p.URL, p.sent.Load(), p.countedBy())
	fmt.Fprintf(out.Stdout, "findings: %d that must be mended, %d that should be\n", found[check.Refuse], found[check.Warn])
	return nil
}

// printJUnit writes what CI servers show as tests.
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
		t, says := testcase{Name: r.Code}, r.Came+": "+r.Harm+"; "+r.Page
		switch {
		case r.Skipped != "":
			suite.Skipped++
			t.Skipped = &message{r.Skipped}
		case r.Severity == check.Refuse:
			suite.Failures++
			t.Failure = &message{says}
		case r.Severity != "": // JUnit has no warnings
			t.Out = says
		}
		suite.Cases = append(suite.Cases, t)
	}
	e := xml.NewEncoder(out.Stdout)
	e.Indent("", "  ")
	return errors.Join(e.Encode(suite), e.Close())
}
