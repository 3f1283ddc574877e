package checkurl

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/theory/jsonpath"

	"github.com/retryproof/retryproof/cmd/internal/cli"
)

// counterKind is the method by which the checker uses the --count URL or --count-command to
// attribute side effects to its requests.
type counterKind int

const (
	noCounter counterKind = iota
	// byTotal is the counting method that takes a request's side effects to be the change in the
	// server's total number of records, so traffic from other clients distorts the count.
	byTotal
	// byRecord is the counting method that takes a request's side effects to be the records listed
	// at the --count URL that contain the random value that it sent in place of {unique}.
	byRecord
	// byFilter is the counting method that queries for just one request's records: the random value
	// that it sent in place of {unique} is substituted in --count, --select or --count-command.
	byFilter
)

// counter describes how the user's side effect counter (--count or --count-command) responds to
// requests, as measured during the run.
type counter struct {
	kind counterKind
	// step is how much one request changes the count, such as 2 for double-entry rows.
	step float64
	// idle is the longest time for which the checker has paused its requests and watched the count of
	// side effects, to detect traffic from other clients.
	idle time.Duration
	// lag is the longest observed delay from a response until its side effect appeared in the count.
	lag time.Duration
}

// reading is the result of one query of the side effect counter (--count or --count-command).
type reading struct {
	total   float64
	records []string // each listed record as JSON, if --count returns a list
}

func (r reading) containing(unique string) (n float64) {
	for _, record := range r.records {
		if strings.Contains(record, unique) {
			n++
		}
	}
	return n
}

// isFilter reports whether a setting of the counter selects the records of one request.
func isFilter(setting string) bool {
	return strings.Contains(setting, uniqueMark) || hasPrepared(setting)
}

func (p *prober) countedBy() string {
	switch {
	case p.CountBy != "":
		return "a command"
	case p.Count != "":
		return cli.Redacted(p.Count)
	}
	return "response IDs"
}

// counterHint is the advice appended to errors when the number of records on the server under test
// cannot be explained by the checker's own requests.
const counterHint = "if the list at the --count URL is paginated, cached or changed by other clients, " +
	"select a total (--select '$.total'), filter the list (--count '/orders?item={unique}') or use --count-command"

// errUnavailable marks a failure of --count or --count-command that may be temporary, and is
// therefore retried.
var errUnavailable = errors.New("cannot count the records on the server under test")

// read queries the side effect counter (--count or --count-command), with unique substituted for
// {unique}. It retries while the server is restarting or rate limiting.
func (p *prober) read(ctx context.Context, unique string) reading {
	patience := p.wait()
	// A step of 0 means that no side effect has been counted yet. The counter may be misconfigured, so
	// wait only as long as a server may need to start.
	if p.counter.step == 0 {
		patience = min(patience, startupWait)
	}

	began := now()
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		r, err := p.readOnce(ctx, unique)
		if err == nil {
			return r
		}
		if !errors.Is(err, errUnavailable) || since(began) >= patience || sleep(ctx, pause) != nil {
			stop(fatalError{err})
		}
	}
}

// readOnce counts the side effects with --count-command, or else at the --count URL. unique replaces
// {unique} in those settings. A failure that may be temporary wraps errUnavailable.
func (p *prober) readOnce(ctx context.Context, unique string) (reading, error) {
	prepared := p.prepared[unique]
	if prepared == "" && hasPrepared(p.Count+p.Select+p.CountBy) {
		return reading{}, nil // a changed copy of a request, whose records count as the original's
	}

	fill := strings.NewReplacer(uniqueMark, unique, preparedMark, prepared).Replace
	if p.CountBy == "" {
		return p.readURL(ctx, fill(p.Count), fill(p.Select))
	}

	var stdout bytes.Buffer
	if err := p.shell(ctx, fill(p.CountBy), &stdout, nil); err != nil {
		// grep -c prints 0 and exits with 1 when nothing matches.
		if strings.TrimSpace(stdout.String()) != "0" {
			return reading{}, fmt.Errorf("%w: --count-command: %w", errUnavailable, err)
		}
	}

	total, err := strconv.ParseFloat(strings.TrimSpace(stdout.String()), 64)
	if err != nil {
		return reading{}, fmt.Errorf("--count-command printed %.100q; expected only a number", &stdout)
	}

	return reading{total: total}, nil
}

// readURL fetches the --count URL, which may be relative to the tested one, and counts what selector
// picks from its JSON body.
func (p *prober) readURL(ctx context.Context, rawURL, selector string) (reading, error) {
	at, err := p.target.Parse(rawURL)
	if err != nil {
		return reading{}, fmt.Errorf("--count: %w", err)
	}

	var body any
	switch got := p.get(ctx, at); {
	case got.status == 0 || got.status >= 500 || got.status == http.StatusTooManyRequests:
		return reading{}, fmt.Errorf("%w: --count returned %s", errUnavailable, got)
	case got.status == http.StatusNotFound && isFilter(p.Count):
		return reading{}, nil // a URL for one request's record returns 404 until that exists
	case got.status != http.StatusOK || json.Unmarshal(got.body, &body) != nil:
		return reading{}, fmt.Errorf("the --count URL returned %s; expected 200 with a JSON body", got)
	}
	return selectRecords(body, selector)
}

// selectRecords applies the --select JSONPath to the decoded --count response. If it selects a
// single number, that is the total; otherwise the selected values or array elements are the
// records.
func selectRecords(body any, selector string) (reading, error) {
	if object, ok := body.(map[string]any); ok && selector == "" {
		if len(object) != 1 {
			return reading{}, fmt.Errorf("the --count URL returned a JSON object with the members %s: "+
				"use --select to choose the one to count",
				strings.Join(slices.Sorted(maps.Keys(object)), ", "))
		}
		body = slices.Collect(maps.Values(object))[0] // the only member, as in {"orders": [...]}
	}

	path, err := jsonpath.Parse(cmp.Or(selector, "$"))
	if err != nil {
		return reading{}, fmt.Errorf("--select: %w", err)
	}

	nodes := []any(path.Select(body))
	// A path without wildcards or filters selects one value, which must be null, a list or a number.
	if len(nodes) == 1 && path.Query().Singular() != nil {
		switch v := nodes[0].(type) {
		case nil:
			nodes = nil
		case []any:
			nodes = v
		default:
			total, err := strconv.ParseFloat(fmt.Sprint(v), 64)
			if err != nil {
				err = errors.New("--count and --select yield a single record, which cannot show a duplicate: " +
					"select a list, such as '$.orders[*]', or a number")
			}
			return reading{total: total}, err
		}
	}

	r := reading{total: float64(len(nodes)), records: make([]string, len(nodes))}
	for i, node := range nodes {
		text, _ := json.Marshal(node) // it was decoded from JSON
		r.records[i] = string(text)
	}

	return r, nil
}

// settled reads the side effect counter repeatedly until two consecutive totals are equal, and returns
// that total. It stops the whole check if the total keeps changing for longer than p.wait().
func (p *prober) settled() float64 {
	began := now()
	total := p.read(p.ctx, "").total
	for changes := 0; ; changes++ {
		if changes > 3 && since(began) > p.wait() {
			stop(fatalf("the number of records keeps changing while no test requests are being sent: %s", counterHint))
		}
		p.sleep(p.quiet())

		previous := total
		total = p.read(p.ctx, "").total
		if total == previous {
			return total
		}
	}
}

// await polls until done returns true or the timeout patience has passed, which is not an error.
// Callers wait for a side effect to appear, so it keeps the longest successful wait in
// p.counter.lag.
func (p *prober) await(patience time.Duration, done func() bool) {
	began := now()
	for polls, pause := 0, 10*time.Millisecond; ; polls, pause = polls+1, min(pause*3/2, time.Second) {
		// Take the time before calling done, so that a slow read of the counter does not count as lag.
		// The loop thus gives up only after a read that started once patience had passed.
		elapsed := since(began)
		ok := done()
		if ok && polls > 0 {
			p.counter.lag = max(p.counter.lag, elapsed)
		}
		if ok || elapsed >= patience {
			return
		}
		p.sleep(pause)
	}
}
