// Package checkurl implements the check url command, which tests a running API for idempotency.
//
// A run has three stages. The recipe is validated before anything is sent. The baseline then
// learns the server's conventions from ordinary requests, and verifies the side effect counter.
// Finally each experiment tests that a request takes effect once, that a success is backed by a
// side effect, and that a retry returns the original result. An observation that the counter or
// an unhealthy server could explain is inconclusive, never a finding.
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

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/internal/clip"
)

// Command sends duplicate, concurrent and interrupted requests and counts their side effects. The
// request flags match curl's, so a curl command can be pasted after "check url".
type Command struct {
	URL     string   `arg:"" optional:"" help:"Endpoint to test, or a complete curl command."`
	Method  string   `name:"request" short:"X" help:"HTTP method. Default: POST."`
	Headers []string `name:"header" short:"H" sep:"none" help:"Request header, as 'Name: value'. Repeatable."`
	Body    []string `name:"data" short:"d" sep:"none" aliases:"body,data-raw,data-binary,json" help:"Request body, or @FILE. Here and in the URL and headers, {unique} is replaced with a new value for each order, and {key} with the idempotency key."`
	Form    []string `short:"F" sep:"none" help:"Multipart field, as name=value or name=@FILE. Repeatable."`
	Recipe  string   `help:"YAML file with these settings, or a built-in recipe: retryproof, stripe or plain. Flags override it."`

	Count   string `help:"Path or URL that lists or counts the created records, such as /orders. Without a counter, only responses are compared, which can miss duplicates."`
	Select  string `help:"JSONPath of the records in the --count response ($.orders[*]), or of a number ($.total)."`
	CountBy string `name:"count-command" help:"Shell command that prints the number of created records, such as a psql query."`

	KeyHeader    string        `help:"Name of the idempotency key header. Default: Idempotency-Key, unless the request contains {key}."`
	ID           string        `name:"id" help:"JSONPath of the record ID in a response. Default: detected."`
	Success      []string      `sep:"none" placeholder:"RULE" help:"Responses that report success, such as '200,201' or '200 $.ok == true'. A rule for 2xx replaces the default. Repeatable."`
	InProgress   []string      `sep:"none" placeholder:"RULE" help:"Responses that ask for a retry, in addition to 409, 423, 425 and 429. Repeatable."`
	Rejected     []string      `sep:"none" placeholder:"RULE" help:"Responses that are final rejections, in addition to other 4xx. Repeatable."`
	IgnoreFields []string      `name:"ignore-field" placeholder:"NAME" help:"Request or response field that may differ between attempts. Repeatable."`
	Wait         time.Duration `help:"How long a key may stay in progress, and a record may take to appear. Default: 30s, and 2m after --restart."`

	OtherBody   string        `help:"Body of a different valid request, tested in addition to a change of each field."`
	OtherURL    string        `name:"other-url" help:"Path of another resource that accepts the same body. Enables the other-url experiment."`
	OtherCaller []string      `sep:"none" help:"Header that authenticates a second caller, such as 'Authorization: Bearer …'. Enables the other-caller experiment."`
	SameCaller  []string      `sep:"none" help:"Header with a second credential of the first caller, such as a refreshed token. Enables the same-caller experiment."`
	Outage      string        `help:"Shell command that makes the server return 5xx, for example by stopping its database. Enables the server-error experiment."`
	Repair      string        `help:"Shell command that reverses --outage."`
	Restart     string        `help:"Shell command that kills and restarts the server. Enables the server-killed experiment."`
	Lifetime    time.Duration `help:"How long the server stores responses. The checker waits this long, then verifies that a retry is still deduplicated."`

	Only        []string `help:"Run only these experiments."`
	Skip        []string `help:"Do not run these experiments."`
	Strict      bool     `help:"Fail on warnings too."`
	List        bool     `help:"List the experiments."`
	DryRun      bool     `help:"Validate the settings, and print the request and the experiments without sending anything."`
	IOwnThis    string   `name:"i-own-this" help:"Origin of a remote target, such as https://api.example.com. Required outside loopback, because the requests have real side effects." placeholder:"URL"`
	MaxRequests int      `help:"Maximum number of requests to send, not including reads of the counter." default:"1000"`
	Format      string   `help:"Output format: text, json or junit." enum:"text,json,junit" default:"text"`

	curlFlags
}

// Run executes the selected experiments and prints a report. It returns nil for a pass, and a
// [cli.InconclusiveError] if there is neither an error finding nor enough evidence for a pass.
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

// prober validates the settings. It sends nothing.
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

// checkOwnership rejects a remote target unless --i-own-this names its origin.
func (c *Command) checkOwnership(u *url.URL) error {
	if c.DryRun || cli.Loopback(u.Hostname()) || strings.TrimSuffix(c.IOwnThis, "/") == origin(u) {
		return nil
	}
	return fmt.Errorf(
		"%s is a remote host and the requests have real side effects: pass --i-own-this %s if you own it",
		u.Host, origin(u))
}

func origin(u *url.URL) string { return u.Scheme + "://" + u.Host }

// run measures the baseline and runs the experiments.
func (p *prober) run(ctx context.Context) *report {
	r := &report{URL: p.displayURL(), CountedBy: p.countedBy(), NotTested: []gap{}}
	p.reportedParts = map[string]bool{}

	stopped := p.baseline(ctx)
	var collapsed *finding
	if errors.As(stopped, &collapsed) {
		stopped = errors.New("requests with new keys are not executed: check that {unique} is in the body")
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
