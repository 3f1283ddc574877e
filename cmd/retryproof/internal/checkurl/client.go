package checkurl

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/theory/jsonpath"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	retryclient "github.com/retryproof/retryproof/idempotency/client"
)

// maxResponse is the number of response bytes read.
const maxResponse = 1 << 20

// prober sends requests to the target and counts their side effects.
type prober struct {
	recipe
	c        *Command
	out      cli.Output
	client   http.Client
	selected *jsonpath.Path
	id       *jsonpath.Path
	sent     atomic.Int64
	latency  time.Duration // latency of the baseline request
	mu       sync.Mutex
	ids      map[string]bool // record IDs seen in 2xx responses
	done     map[string]bool // intents that received a 2xx response
}

// request is one instance of the recipe's request.
type request struct {
	intent string   // identifies the logical request across retries
	keys   []string // values of the idempotency key header
	body   string
	caller map[string]string
}

// response is a buffered response. A status of 0 means that none was received.
type response struct {
	status int
	header http.Header
	body   []byte
	id     string
	// cause is the transport error when status is 0.
	cause error
}

func (r response) done() bool { return r.status >= 200 && r.status < 300 }

// same reports whether two responses describe the same record.
func (r response) same(as response) bool {
	if r.id != "" && as.id != "" {
		return r.id == as.id
	}
	return bytes.Equal(r.body, as.body)
}

func newProber(r recipe, c *Command, out cli.Output) (*prober, error) {
	p := &prober{recipe: r, c: c, out: out, ids: map[string]bool{}, done: map[string]bool{}}
	p.client = http.Client{
		Timeout: time.Minute,
		Transport: &http.Transport{
			// On a reused connection the transport may retry a request automatically.
			DisableKeepAlives: true,
			TLSClientConfig:   &tls.Config{InsecureSkipVerify: c.Insecure}, //nolint:gosec // curl's -k
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}

	var err error
	if list, ok := strings.CutSuffix(r.Select, ".length()"); ok { // common non-standard JSONPath syntax
		r.Select = list + "[*]"
	}
	if p.selected, err = jsonpath.Parse(r.Select); err != nil {
		return nil, fmt.Errorf("--select: %w", err)
	}
	if p.id, err = jsonpath.Parse(r.ID); err != nil {
		return nil, fmt.Errorf("--id: %w", err)
	}

	return p, nil
}

// request returns a new request with a fresh key.
func (p *prober) request() request {
	unique := uuid.NewString() // some servers require UUID keys
	return request{intent: unique, keys: []string{unique}, body: strings.ReplaceAll(p.Body, "{unique}", unique)}
}

// send sends one request. A lost response has status 0; an error aborts the whole run.
func (p *prober) send(ctx context.Context, s request) (response, error) {
	if n := p.sent.Add(1); n > int64(p.c.MaxRequests) {
		p.sent.Add(-1)
		return response{}, fmt.Errorf("reached --max-requests %d", p.c.MaxRequests)
	}

	r, err := http.NewRequestWithContext(ctx, p.Method, p.URL, strings.NewReader(s.body))
	if err != nil {
		return response{}, err
	}

	switch {
	case json.Valid([]byte(p.Body)):
		r.Header.Set("Content-Type", "application/json")
	case p.Body != "":
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded") // as curl does
	}

	p.setHeaders(r, s.caller)
	r.Header[http.CanonicalHeaderKey(p.KeyHeader)] = s.keys
	if p.c.DryRun {
		p.mu.Lock()
		defer p.mu.Unlock()
		fmt.Fprintf(p.out.Stdout, "%s %s %s: %q %s\n", p.Method, p.URL, p.KeyHeader, s.keys, s.body)
		return response{status: http.StatusCreated}, nil
	}

	resp, err := p.client.Do(r)
	if late := new(url.Error); errors.As(err, &late) && late.Timeout() && ctx.Err() == nil {
		return response{}, fmt.Errorf("no response within %v", p.client.Timeout)
	}
	if err != nil {
		return response{cause: err}, ctx.Err()
	}
	defer func() { _ = resp.Body.Close() }()

	got := response{status: resp.StatusCode, header: resp.Header}
	if got.body, err = io.ReadAll(io.LimitReader(resp.Body, maxResponse)); err != nil {
		return response{cause: err}, ctx.Err()
	}
	if !got.done() {
		return got, nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.done[s.intent] = true
	var value any
	d := json.NewDecoder(bytes.NewReader(got.body))
	d.UseNumber() // IDs may exceed float64 precision
	if d.Decode(&value) == nil {
		if nodes := p.id.Select(value); len(nodes) > 0 {
			got.id = fmt.Sprint(nodes[0])
			p.ids[got.id] = true
		}
	}

	return got, nil
}

// setHeaders applies the recipe's headers, overridden by those in caller.
func (p *prober) setHeaders(r *http.Request, caller map[string]string) {
	for _, headers := range []map[string]string{p.Headers, caller} {
		for name, value := range headers { // order: independent
			r.Header.Set(name, value)
		}
	}
}

// sendAndDisconnect sends a request and disconnects as soon as it is written.
func (p *prober) sendAndDisconnect(ctx context.Context, s request) error {
	gone, cancel := context.WithCancel(ctx)
	defer cancel()
	gone = httptrace.WithClientTrace(gone,
		&httptrace.ClientTrace{WroteRequest: func(httptrace.WroteRequestInfo) { cancel() }})
	if _, err := p.send(gone, s); err != nil && !errors.Is(err, context.Canceled) {
		return err
	}
	return ctx.Err()
}

// maxAttempts is the maximum number of attempts per request.
const maxAttempts = 12

// sendWithRetries retries a request until its response is final. An error aborts the whole run.
func (p *prober) sendWithRetries(ctx context.Context, s request) (got response, err error) {
	for try := range maxAttempts {
		if got, err = p.send(ctx, s); err != nil {
			return got, err
		}

		least := 200 * time.Millisecond
		switch got.status {
		case 0, http.StatusBadGateway, http.StatusServiceUnavailable: // the server may be starting
			least = min(least<<try, 2*time.Second)
			if try == 0 && got.cause != nil && len(p.done) == 0 {
				fmt.Fprintf(p.out.Stderr, "waiting for the server: %v\n", got.cause)
			}

		case http.StatusAccepted, http.StatusConflict, http.StatusTooEarly, http.StatusTooManyRequests, http.StatusInternalServerError, http.StatusGatewayTimeout:
		case http.StatusUnauthorized:
			if p.latency > 0 && s.caller == nil {
				return got, errors.New("the server started returning 401: check whether the credentials expired")
			}
			return got, nil

		default:
			return got, nil
		}

		pause, _ := retryclient.ParseRetryAfter(got.header.Get("Retry-After"), clock.System().Now())
		if err := clock.System().Sleep(ctx, min(max(pause, least), 10*time.Second)); err != nil {
			return got, err
		}
	}

	switch got.status {
	case 0:
		err = fmt.Errorf("the server is not responding: %w", got.cause)
	case http.StatusTooManyRequests:
		err = errors.New("rate limited (429): raise the server's limit for this run")
	}

	return got, err
}

// shell runs the user-supplied command of the named flag.
func (p *prober) shell(ctx context.Context, flag, command string) error {
	if p.c.DryRun {
		fmt.Fprintf(p.out.Stdout, "%s: %s\n", flag, command)
		return nil
	}

	// Use files, not pipes: a server started by the command inherits them, and Run would wait for a
	// pipe to close.
	c := exec.CommandContext(ctx, "sh", "-c", command) //nolint:gosec // the user's own command
	c.Stdout, c.Stderr = os.Stderr, os.Stderr
	if err := c.Run(); err != nil {
		return fmt.Errorf("%s: %w", flag, err)
	}

	return nil
}

func (p *prober) countedBy() string {
	switch {
	case p.CountBy != "":
		return "a command"
	case p.Count != "":
		return p.Count
	}
	return "response IDs (misses requests whose response was lost; use --count for an exact count)"
}

// countSideEffects returns the current number of side effects at the target.
func (p *prober) countSideEffects(ctx context.Context) (int, error) {
	switch {
	case p.c.DryRun:
		return 0, nil
	case p.CountBy != "":
		text, err := exec.CommandContext(ctx, "sh", "-c", p.CountBy).Output() //nolint:gosec // the user's own command
		if err != nil {
			return 0, fmt.Errorf("--count-command: %w", err)
		}
		return strconv.Atoi(strings.TrimSpace(string(text)))

	case p.Count == "":
		p.mu.Lock()
		defer p.mu.Unlock()
		return len(p.ids), nil
	}

	base, err := url.Parse(p.URL)
	if err != nil {
		return 0, err
	}

	at, err := base.Parse(strings.TrimPrefix(p.Count, "GET "))
	if err != nil {
		return 0, fmt.Errorf("--count: %w", err)
	}

	r, err := http.NewRequestWithContext(ctx, http.MethodGet, at.String(), nil)
	if err != nil {
		return 0, err
	}
	if at.Host == base.Host {
		p.setHeaders(r, nil)
	}

	resp, err := p.client.Do(r)
	if err != nil {
		return 0, err
	}
	defer func() { _ = resp.Body.Close() }()

	var value any
	if err := json.NewDecoder(resp.Body).Decode(&value); err != nil || resp.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("--count %s returned %s; expected 200 with a JSON body", p.Count, resp.Status)
	}

	nodes := p.selected.Select(value)
	if len(nodes) == 1 && p.selected.Query().Singular() != nil {
		switch v := nodes[0].(type) {
		case float64:
			return int(v), nil
		case []any:
			return len(v), nil
		}
	}

	return len(nodes), nil
}

// baseline verifies that a single request succeeds and counts as one side effect.
func (p *prober) baseline(ctx context.Context) error {
	before, err := p.countSideEffects(ctx)
	if err != nil {
		return err
	}

	began := clock.System().Now()
	got, err := p.sendWithRetries(ctx, p.request())
	if err != nil {
		return err
	}

	p.latency = max(clock.System().Now().Sub(began), time.Millisecond)
	after, err := p.countSideEffects(ctx)
	switch {
	case err != nil:
		return err
	case !got.done() && got.header.Get("Location") != "":
		return fmt.Errorf("the baseline request returned %d, redirecting to %s: use that URL, or pass credentials with -H",
			got.status, got.header.Get("Location"))
	case !got.done():
		return fmt.Errorf("the baseline request returned %d: %.200q", got.status, got.body)
	case after != before+1 && !p.c.DryRun:
		return fmt.Errorf("the baseline request was counted as %d side effects by %s: check --count and --select, or --id (response: %.200q)",
			after-before, p.countedBy(), got.body)
	}

	return nil
}
