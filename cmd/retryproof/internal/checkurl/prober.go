package checkurl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/internal/httpx"
)

// Defaults of --wait, the time for which an unfinished request is retried. The default after a
// crash or outage is longer, because a correct server may wait for its lease on the key to expire.
const (
	defaultWait      = 30 * time.Second
	defaultCrashWait = 2 * time.Minute
)

// prober makes one run of the check: it sends requests to the API under test and counts their side
// effects. Its methods that return no error call [stop] instead.
type prober struct {
	*recipe
	ctx         context.Context // of the run, like that of a testing.T
	out         cli.Output
	transport   transport
	shell       func(ctx context.Context, command string, stdout, stderr io.Writer) error
	maxRequests int64
	strict      bool // warnings fail the check too (--strict)
	progress    bool // print each result as soon as it is known

	sent atomic.Int64
	conventions
	counter counter

	prepared map[string]string // the outputs of --prepare, by {unique} value

	// A cause is reported by the first experiment that finds it. reported holds the response fields
	// that differed in a retry. racy is set once duplicates that overlap have caused a failure.
	reported []string
	racy     bool
}

// fatalError is an error that stops the whole check, because no further experiment could be
// conclusive.
type fatalError struct{ error }

func fatalf(format string, args ...any) error { return fatalError{fmt.Errorf(format, args...)} }

// request is a request to the API under test, which may be sent several times. Its URL, headers and
// body still contain the placeholders; unique, key and prepared are their values.
type request struct {
	url, body   string
	header      http.Header
	unique, key string
	prepared    string
}

// request returns the request to test, with a new idempotency key and a new random value for the
// {unique} placeholder. It runs --prepare.
func (p *prober) request() request {
	r := request{
		url:    p.URL,
		body:   p.Body,
		header: http.Header{},
		unique: uuid.NewString(),
		key:    uuid.NewString(), // some servers require UUID keys
	}
	r.prepared = p.prepare(r.unique)
	return r.withHeaders(p.Headers)
}

// withHeaders returns a copy of r with the headers set, or removed if their value is empty.
func (r request) withHeaders(h headers) request {
	r.header = r.header.Clone()
	for name, value := range h { // order: independent
		r.header.Set(name, value)
		if value == "" {
			r.header.Del(name)
		}
	}
	return r
}

func (r request) withKey(key string) request {
	r.key = key
	return r
}

func (r request) withNewKey() request { return r.withKey(uuid.NewString()) }

// build returns r as an HTTP request, with its placeholders filled in. Its own headers replace the
// defaults.
func (r request) build(ctx context.Context, method string) (*http.Request, error) {
	fill := strings.NewReplacer(uniqueMark, r.unique, keyMark, r.key,
		preparedMark, r.prepared, preparedNumber, r.prepared).Replace
	built, err := http.NewRequestWithContext(ctx, method, fill(r.url), strings.NewReader(fill(r.body)))
	if err != nil {
		return nil, err
	}

	built.Header.Set("User-Agent", "retryproof-check")
	built.Header.Set("Accept", "*/*")
	built.Header.Set("Accept-Encoding", "gzip") // as most clients do, so that compression middleware runs
	if user := built.URL.User; user != nil {
		password, _ := user.Password()
		built.SetBasicAuth(user.Username(), password)
	}

	for name, values := range r.header { // order: independent
		built.Header.Del(name)
		for _, value := range values {
			built.Header.Add(name, fill(value))
		}
	}

	built.Host = cmp.Or(built.Header.Get("Host"), built.Host)
	return built, nil
}

// send sends r once, without retries. If no response arrives, the result has status 0. An error,
// such as reaching --max-requests, means that the whole check must stop.
func (p *prober) send(ctx context.Context, r request, how delivery) (response, error) {
	if p.sent.Add(1) > p.maxRequests {
		p.sent.Add(-1)
		return response{}, fatalf("reached --max-requests %d", p.maxRequests)
	}

	built, err := r.build(ctx, p.Method)
	if err != nil {
		return response{}, fatalError{err}
	}

	got := p.transport.exchange(ctx, built, how)
	p.interpret(&got)
	return got, ctx.Err()
}

// retry sends a request until it succeeds, is rejected, or the duration patience has passed, and
// returns the last response. While the server responds with 429, it keeps trying for at least
// p.wait().
func (p *prober) retry(r request, patience time.Duration) response {
	return p.retryWhile(r, patience, response.temporary)
}

// retryWhile sends r until again reports false for a response, or the duration patience has passed,
// and returns the last response. It retries at least once, however short patience is. While the
// server responds with 429, it keeps trying for at least p.wait().
func (p *prober) retryWhile(r request, patience time.Duration, again func(response) bool) response {
	began, pause := now(), max(p.latency/2, 20*time.Millisecond)
	for attempt := 1; ; attempt++ {
		got := must(p.send(p.ctx, r, delivery{}))
		got.attempts = attempt
		if attempt > 1 {
			got.latency = since(began)
		}

		limit := patience
		if got.status == http.StatusTooManyRequests {
			limit = max(patience, p.wait())
		}

		left := limit - since(began)
		if !again(got) || left <= 0 && attempt > 1 {
			return got
		}

		// Honor Retry-After only for a 429. After any other status, retry sooner, as an impatient client
		// would.
		delay := pause
		if got.status == http.StatusTooManyRequests {
			delay = max(pause, got.retryAfter())
		}
		p.sleep(min(delay, max(left, pause)))
		pause = min(2*pause, 2*time.Second)
	}
}

func (p *prober) sleep(d time.Duration) { stop(sleep(p.ctx, d)) }

func (r response) retryAfter() time.Duration {
	d, _ := httpx.ParseRetryAfter(r.header.Get("Retry-After"), now())
	return d
}

// wait returns how long to keep retrying a request whose outcome is unknown: --wait or its default.
func (p *prober) wait() time.Duration { return cmp.Or(p.Wait, defaultWait) }

// shortWait returns how long to wait, after a request has succeeded, for its side effect to appear
// or for a retry to return its result. It is --wait if set, or else derived from measured delays.
func (p *prober) shortWait() time.Duration {
	return cmp.Or(p.Wait, min(defaultWait, 5*time.Second+10*(p.latency+p.counter.lag)))
}

// quiet returns how long after a request its side effects may still appear, based on the measured
// response time and the delay of the side effect counter.
func (p *prober) quiet() time.Duration {
	return 50*time.Millisecond + 2*(p.latency+p.counter.lag)
}

// get fetches a URL and follows redirects. It sends the configured headers, which may hold
// credentials, only to the origin of the API under test.
func (p *prober) get(ctx context.Context, at *url.URL) response {
	var got response
	for range 5 {
		r := request{url: at.String(), header: http.Header{"Cache-Control": {"no-cache"}}}
		if origin(at) == origin(p.target) {
			r = r.withHeaders(p.callerHeaders())
		}

		built, err := r.build(ctx, http.MethodGet)
		if err != nil {
			return response{cause: err}
		}
		got = p.transport.exchange(ctx, built, delivery{})
		if got.status/100 != 3 || got.location() == "" {
			return got
		}
		if at, err = at.Parse(got.location()); err != nil {
			return response{cause: errors.New("invalid redirect")}
		}
	}

	return got
}
