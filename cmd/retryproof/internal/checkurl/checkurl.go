// Package checkurl implements the check url command, which tests a running API for idempotency.
//
// A run has three stages. First the settings (the recipe) are validated, before anything is sent.
// Then a few ordinary requests (the baseline) reveal the server's conventions and verify the
// counter, which is the user's URL or command that counts side effects. Finally each experiment
// tests that a request takes effect once, that a success is backed by a side effect, and that a
// retry returns the original result. An observation that a faulty counter or an unhealthy server
// could explain is reported as inconclusive, never as a defect.
package checkurl

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/internal/clip"
)

// Command sends duplicate, concurrent and interrupted requests and counts their side effects. The
// request flags match curl's, so a curl command can be pasted after "check url".
type Command struct {
	URL     string   `arg:"" optional:"" help:"Endpoint to test, or a whole curl command, unquoted."`
	Method  string   `group:"Request:" name:"request" short:"X" placeholder:"METHOD" help:"HTTP method (default: POST)."`
	Headers []string `group:"Request:" name:"header" short:"H" sep:"none" help:"Header as 'Name: value'; repeatable."`
	Body    []string `group:"Request:" name:"data" short:"d" sep:"none" aliases:"body,data-raw,data-binary,json" help:"Body or @FILE; {unique} and {key} are filled in. {unique} is new for each distinct request, and {key} is its idempotency key. Both also work in the URL and headers."`
	Form    []string `group:"Request:" short:"F" sep:"none" help:"Multipart field as name=value or name=@FILE; repeatable."`
	Recipe  string   `placeholder:"FILE" help:"YAML file of settings, or a preset: retryproof, stripe, plain. Flags override it."`

	Count   string `group:"Counting side effects:" placeholder:"URL" help:"Path or URL that lists or counts the created records. Without this or --count-command, only responses are compared, which can miss duplicates."`
	Select  string `group:"Counting side effects:" placeholder:"JSONPATH" help:"What to count at that URL, such as $.orders[*] or $.total."`
	CountBy string `group:"Counting side effects:" name:"count-command" placeholder:"COMMAND" help:"Shell command that prints the number of created records."`

	KeyHeader    string        `group:"Request:" placeholder:"NAME" help:"Idempotency key header (default: Idempotency-Key). There is no default if the request has {key}, or a header, field or parameter named like idempotency_key."`
	ID           string        `group:"Responses:" advanced:"" name:"id" placeholder:"JSONPATH" help:"Location of the created record's ID, such as $.order.id. Default: detected."`
	Success      []string      `group:"Responses:" advanced:"" sep:"none" placeholder:"RULE" help:"Responses that mean success, such as '200,201' or '200 $.ok == true'. If a rule covers a 2xx status, other 2xx responses are not a success. Repeatable."`
	InProgress   []string      `group:"Responses:" advanced:"" sep:"none" placeholder:"RULE" help:"More responses that mean 'retry later'. The defaults include 409, 423, 425 and 429. Repeatable."`
	Rejected     []string      `group:"Responses:" advanced:"" sep:"none" placeholder:"RULE" help:"Responses that mean a final rejection, besides most 4xx and 2xx with a JSON error. Repeatable."`
	IgnoreFields []string      `group:"Responses:" advanced:"" name:"ignore-field" placeholder:"NAME" help:"Request or response field that may differ in a retry, such as a timestamp. Repeatable."`
	Wait         time.Duration `group:"Responses:" advanced:"" help:"How long to retry a request in progress and wait for its record. Default: 5s to 30s, or 2m after --restart or --outage."`

	OtherBody   string        `group:"More tests:" advanced:"" placeholder:"BODY" help:"Body of a different valid request, to send with a used key."`
	OtherURL    string        `group:"More tests:" advanced:"" name:"other-url" placeholder:"PATH" help:"Path of another resource that accepts the same body, to test that a key reused there does not replay the first response."`
	OtherCaller []string      `group:"More tests:" sep:"none" placeholder:"HEADER" help:"Header of a second user, to test that keys are per user."`
	SameCaller  []string      `group:"More tests:" advanced:"" sep:"none" placeholder:"HEADER" help:"Header with another credential of the same user, to test that a retry with it is deduplicated."`
	Outage      string        `group:"More tests:" advanced:"" placeholder:"COMMAND" help:"Shell command that makes the server return 5xx, to test retries after errors. Requires --repair."`
	Repair      string        `group:"More tests:" advanced:"" placeholder:"COMMAND" help:"Shell command that ends the --outage."`
	Restart     string        `group:"More tests:" placeholder:"COMMAND" help:"Shell command that kills and restarts the server. It runs several times, and must leave the server in the background."`
	Lifetime    time.Duration `group:"More tests:" advanced:"" help:"How long the server stores responses. The check waits that long, then tests a late retry."`

	Only        []string `group:"Running:" placeholder:"NAME" help:"Tests to run; see --list."`
	Skip        []string `group:"Running:" placeholder:"NAME" help:"Tests to skip; see --list."`
	Strict      bool     `group:"Running:" help:"Exit 1 on warnings too."`
	List        bool     `group:"Running:" help:"List the tests and exit."`
	DryRun      bool     `group:"Running:" help:"Print the request and the tests without sending anything."`
	IOwnThis    string   `group:"Running:" name:"i-own-this" placeholder:"URL" help:"Origin of a remote target, to confirm that you own it. Required for any host but loopback, because the requests have real side effects."`
	MaxRequests int      `group:"Running:" advanced:"" default:"1000" help:"Limit on test requests, not including those to --count."`
	Format      string   `group:"Running:" enum:"text,json,junit" default:"text" help:"Output format: text, json or junit."`

	curlFlags
}

// Run executes the selected experiments and prints a report. It returns nil if the API passes, an
// error if it fails, and a [cli.InconclusiveError] if no defect was found but the evidence is too
// incomplete for a pass.
func (c *Command) Run(ctx context.Context, out cli.Output) error {
	if c.List {
		for _, e := range experiments {
			fmt.Fprintf(out.Stdout, "%-16s %s\n", e.Code, e.Sent)
		}
		return nil
	}

	p, err := c.prober(out)
	if err != nil {
		return cli.Misuse(err)
	}
	if c.DryRun {
		p.printPlan()
		return nil
	}

	r := p.run(ctx)
	return errors.Join(r.print(out, c.Format), r.err())
}

// prober validates the command's settings and returns the prober that runs the experiments with
// them. It sends no requests.
func (c *Command) prober(out cli.Output) (*prober, error) {
	r, err := c.read()
	if err != nil {
		return nil, err
	}
	if err := c.checkOwnership(r.target); err != nil {
		return nil, err
	}
	if c.MaxRequests < 1 {
		return nil, fmt.Errorf("--max-requests %d: must be at least 1", c.MaxRequests)
	}

	tlsConfig, err := c.tlsConfig()
	if err != nil {
		return nil, err
	}

	return &prober{
		recipe:      r,
		out:         out,
		transport:   newTransport(tlsConfig, max(r.Wait, defaultWait)),
		shell:       runShell,
		maxRequests: int64(c.MaxRequests),
		strict:      c.Strict,
		progress:    c.Format == "text",
	}, nil
}

// checkOwnership returns an error if u is on a remote host and the user has not confirmed owning it
// with --i-own-this. The check's requests have real side effects.
func (c *Command) checkOwnership(u *url.URL) error {
	if c.DryRun || cli.Loopback(u.Hostname()) || strings.TrimSuffix(c.IOwnThis, "/") == origin(u) {
		return nil
	}
	return fmt.Errorf(
		"%s is a remote host and the requests have real side effects: pass --i-own-this %s if you own it",
		u.Host, origin(u))
}

func origin(u *url.URL) string { return u.Scheme + "://" + u.Host }

// run sends a few ordinary requests to learn the server's behaviour, then runs the selected
// experiments and returns the report.
func (p *prober) run(ctx context.Context) *report {
	r := &report{URL: p.displayURL(), CountedBy: p.countedBy(), NotTested: []gap{}}
	p.reportedParts = map[string]bool{}

	stopped := p.baseline(ctx)
	var collapsed *finding
	if errors.As(stopped, &collapsed) {
		stopped = errors.New("the server treats requests with new idempotency keys as duplicates: " +
			"put the {unique} placeholder in the body so that each request differs")
	}

	for _, e := range experiments {
		switch {
		case collapsed != nil && e.Code == codeNewKey && !slices.Contains(p.Skip, codeNewKey):
			r.add(newResult(e, &trial{}, collapsed))
		case p.missing(e) != nil:
			r.skip(e, *p.missing(e), p.selects(e))
		case stopped != nil:
			r.add(newResult(e, &trial{}, errNotRun))

		default:
			t, err := p.try(ctx, e)
			if ctx.Err() != nil {
				err = fatalf("interrupted")
			}
			if errors.As(err, new(fatalError)) {
				stopped = err
			}
			for _, w := range t.warnings {
				p.reportedParts[w.altered] = true
			}
			r.add(newResult(e, t, err))
		}

		if p.progress {
			r.printNew(p.out.Stdout)
		}
	}

	r.finish(p, stopped)
	return r
}

// selects reports whether --only and --skip allow the experiment.
func (p *prober) selects(e experiment) bool {
	return (len(p.Only) == 0 || slices.Contains(p.Only, e.Code)) && !slices.Contains(p.Skip, e.Code)
}

// missing returns the reason why an experiment will not run, or nil.
func (p *prober) missing(e experiment) *gap {
	if !p.selects(e) {
		return &gap{What: notSelected, Flag: "--only " + e.Code}
	}
	if e.needs == nil {
		return nil
	}
	return e.needs(p.recipe)
}

// printPlan prints the request, without credentials, and the experiments that would run.
func (p *prober) printPlan() {
	w := p.out.Stdout
	fmt.Fprintln(w, p.Method, p.displayURL())
	for _, name := range slices.Sorted(maps.Keys(p.Headers)) {
		value := p.Headers[name]
		if isCredential(name, value) {
			value = "…"
		}
		fmt.Fprintf(w, "%s: %s\n", name, value)
	}
	fmt.Fprintf(w, "\n%s\n\n", clip.Line(clip.Text(p.Body, 2000)))

	for _, e := range experiments {
		if p.missing(e) == nil {
			fmt.Fprintf(w, "%-16s %s\n", e.Code, e.Sent)
		}
	}
}
