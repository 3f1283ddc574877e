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
	URL     string   `arg:"" optional:"" help:"Endpoint to test. You can instead paste a curl command, unquoted, after 'check url'."`
	Method  string   `name:"request" short:"X" help:"HTTP method. Default: POST."`
	Headers []string `name:"header" short:"H" sep:"none" help:"Request header, as 'Name: value'. Repeatable."`
	Body    []string `name:"data" short:"d" sep:"none" aliases:"body,data-raw,data-binary,json" help:"Request body, or @FILE. Here and in the URL and headers, {unique} is replaced with a new value for each distinct request (retries keep it), and {key} with the idempotency key."`
	Form    []string `short:"F" sep:"none" help:"Multipart field, as name=value or name=@FILE. Repeatable."`
	Recipe  string   `help:"YAML file with this command's settings, or the name of a built-in preset: retryproof, stripe or plain. Flags override its values."`

	Count   string `help:"Path or URL that lists or counts the created records, such as /orders. Without this or --count-command, only responses are compared, which can miss duplicates."`
	Select  string `help:"JSONPath of what to count in the response of the --count URL: a list of records ($.orders[*]) or their total ($.total)."`
	CountBy string `name:"count-command" help:"Shell command that prints the number of created records, such as a psql query."`

	KeyHeader    string        `help:"Name of the idempotency key header. Default: Idempotency-Key, unless the request already has {key} or a header, field or parameter named like idempotency_key."`
	ID           string        `name:"id" help:"JSONPath of the created record's ID in a response, such as $.order.id. Default: detected from the first responses."`
	Success      []string      `sep:"none" placeholder:"RULE" help:"Responses to treat as success, by status and an optional body condition, such as '200,201' or '200 $.ok == true'. If a rule covers a 2xx status, other 2xx responses no longer count as success. Repeatable."`
	InProgress   []string      `sep:"none" placeholder:"RULE" help:"Additional responses to treat as 'still running, retry later'. The defaults include 409, 423, 425 and 429. Same syntax as --success. Repeatable."`
	Rejected     []string      `sep:"none" placeholder:"RULE" help:"Responses to treat as final rejections without a side effect, in addition to most 4xx statuses and 2xx responses whose JSON reports an error. Same syntax as --success. Repeatable."`
	IgnoreFields []string      `name:"ignore-field" placeholder:"NAME" help:"Request or response field that may differ between a request and its retry, such as a timestamp. The checker does not test changes to it or compare it between responses. Repeatable."`
	Wait         time.Duration `help:"How long to keep retrying a request that is still in progress, and to wait for its record to appear. Default: 5s to 30s, or 2m for retries after --restart or --outage."`

	OtherBody   string        `help:"Body of a different valid request. It is sent with an already used idempotency key, in addition to the automatic tests that change one field at a time."`
	OtherURL    string        `name:"other-url" help:"Path, starting with /, of another resource that accepts the same body. Enables the other-url experiment, which tests that a key reused there does not replay the first response."`
	OtherCaller []string      `sep:"none" help:"Header that authenticates a second caller, such as 'Authorization: Bearer …'. Enables the other-caller experiment, which tests that callers cannot get each other's responses by reusing a key."`
	SameCaller  []string      `sep:"none" help:"Header with another credential for the same user as in -H, such as a refreshed bearer token. Enables the same-caller experiment, which tests that a retry with this credential is still deduplicated."`
	Outage      string        `help:"Shell command that makes the server return 5xx, for example by stopping its database. Enables the server-error experiment, which retries requests that failed during the outage. Requires --repair."`
	Repair      string        `help:"Shell command that ends the failure caused by --outage, for example by starting the database again."`
	Restart     string        `help:"Shell command that kills the server, restarts it in the background and exits. Enables the server-killed experiment, which runs it several times to interrupt requests, then retries them."`
	Lifetime    time.Duration `help:"How long the server stores responses for replay. The check then waits that long and tests that a very late retry, such as one from a phone that was offline, does not create a second record."`

	Only        []string `help:"Run only the experiments (idempotency tests) with these names; see --list."`
	Skip        []string `help:"Do not run the experiments (idempotency tests) with these names; see --list."`
	Strict      bool     `help:"Exit with status 1 for warnings as well as errors."`
	List        bool     `help:"List the experiments (idempotency tests) and the requests that each sends, then exit."`
	DryRun      bool     `help:"Validate the settings, and print the request and the experiments (idempotency tests) without sending anything."`
	IOwnThis    string   `name:"i-own-this" help:"Origin of a remote target, such as https://api.example.com. Confirms that you own it. Required to send requests to any host but localhost or a loopback address, because they have real side effects." placeholder:"URL"`
	MaxRequests int      `help:"Maximum number of test requests to send. Requests to the --count URL are not included." default:"1000"`
	Format      string   `help:"Output format: text, json or junit." enum:"text,json,junit" default:"text"`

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
