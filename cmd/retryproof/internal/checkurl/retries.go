package checkurl

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"

	"github.com/retryproof/retryproof/idempotency"
)

// This file has the experiments that retry a request.

func sameKey(ctx context.Context, t *trial) error {
	r := t.request()
	first, err := t.create(ctx, r)
	if err != nil {
		return err
	}

	// The first retry is immediate, to catch a key that is stored after the response is sent.
	// Each uses a new connection, and so reaches every instance behind a small round-robin balancer.
	for i := range 4 {
		if err := t.replay(ctx, r, first, fmt.Sprintf("retry %d", i+1)); err != nil {
			return err
		}
	}

	if t.duplicate.status >= 400 {
		t.warn("a standard HTTP client reports a failure although the order was created",
			"a retry returns %d with the original record's ID (if clients treat that as success, pass --success %s)",
			t.duplicate.status, shellQuote(strings.TrimSuffix(fmt.Sprint(t.duplicate.status, " $.", t.duplicate.field), " $."+locationField)))
	}

	return t.verify(ctx, "one request and four retries")
}

// together sends the requests so that they complete at the same instant: each connection holds
// back its last byte until all are ready.
func (t *trial) together(ctx context.Context, requests []request) ([]response, error) {
	// A server that handles one connection at a time may never let all of them become ready.
	gate, open := context.WithTimeout(ctx, time.Second)
	defer open()

	var ready sync.WaitGroup
	var all errgroup.Group
	responses := make([]response, len(requests))
	ready.Add(len(requests))
	for i, r := range requests {
		all.Go(func() (err error) {
			arrived := sync.OnceFunc(ready.Done)
			defer arrived()

			responses[i], err = t.send(ctx, r, delivery{beforeLastByte: func() {
				arrived()
				<-gate.Done()
			}})
			return err
		})
	}

	ready.Wait()
	_ = sleep(gate, 10*time.Millisecond) // lets the server accept the connections; ends early on a timeout
	open()

	return responses, all.Wait()
}

// staggered sends r and then 12 duplicates of it at even intervals. from and to bound the
// duplicates' delays, as fractions of the server's measured response time.
func (t *trial) staggered(ctx context.Context, r request, from, to float64) ([]response, error) {
	const copies = 12

	var all errgroup.Group
	responses := make([]response, 1+copies)
	for i := range responses {
		all.Go(func() (err error) {
			if i > 0 {
				if err := sleep(ctx, t.fraction(from+(to-from)*float64(i)/copies)); err != nil {
					return err
				}
			}
			responses[i], err = t.send(ctx, r, delivery{})
			return err
		})
	}

	return responses, all.Wait()
}

// fraction returns the server's measured response time multiplied by f.
func (p *prober) fraction(f float64) time.Duration { return time.Duration(f * float64(p.latency)) }

// agree retries r until it succeeds, and verifies that r had exactly one side effect and that all
// successful responses report the same result. earlier holds the responses to previous attempts.
func (t *trial) agree(
	ctx context.Context, r request, earlier []response, when string, patience time.Duration,
) error {
	last, err := t.resolve(ctx, r, "the retry after "+when, patience)
	if err != nil {
		return err
	}

	successes := slices.DeleteFunc(append(slices.Clone(earlier), last), func(got response) bool {
		return !got.ok()
	})

	// The original is the response that looks most like an ordinary one.
	original := slices.MinFunc(successes, func(a, b response) int {
		return len(t.differences(t.sample.response, a)) - len(t.differences(t.sample.response, b))
	})
	for _, got := range successes {
		if err := t.compare(original, got, "one of the attempts after "+when); err != nil {
			return err
		}
	}

	return t.verify(ctx, when)
}

func concurrent(ctx context.Context, t *trial) error {
	const bursts, copies = 5, 10

	for round := range bursts + 2 {
		r := t.request()
		t.expect(r)

		var responses []response
		var when string
		var err error
		switch round {
		case bursts: // catches a lock that expires, or that a rejected duplicate releases
			when = "duplicates sent while the first request was running"
			responses, err = t.staggered(ctx, r, 0, 1)
		case bursts + 1: // catches a gap between releasing the lock and storing the result
			when = "duplicates sent as the first request finished"
			responses, err = t.staggered(ctx, r, 0.75, 1.15)
		default:
			when = fmt.Sprintf("%d simultaneous copies", copies)
			responses, err = t.together(ctx, slices.Repeat([]request{r}, copies))
		}
		if err != nil {
			return err
		}

		if err := t.agree(ctx, r, responses, when, t.wait()); err != nil {
			return err
		}

		for _, got := range responses {
			if got.outcome == rejected {
				return prematureRejection(got, "one of the "+when)
			} else if got.status == http.StatusInternalServerError && got.outcome == failed {
				t.note("a concurrent duplicate request can get a 500; retrying it was safe")
			}
		}
	}

	return concurrentKeys(ctx, t)
}

// concurrentKeys sends four requests with different idempotency keys at the same time, and verifies
// that each gets its own record. It catches a server that shares state between requests.
func concurrentKeys(ctx context.Context, t *trial) error {
	const when = "one of four different simultaneous requests"

	requests := []request{t.request(), t.request(), t.request(), t.request()}
	for _, r := range requests {
		t.expect(r)
	}

	responses, err := t.together(ctx, requests)
	if err != nil {
		return err
	}

	for i, r := range requests {
		got := responses[i]
		if !got.ok() {
			if got, err = t.resolve(ctx, r, when, t.wait()); err != nil {
				return err
			}
		}

		if err := t.checkNew(r, got, when); err != nil {
			return err
		}
		if err := t.replay(ctx, r, got, "the retry of "+when); err != nil {
			return err
		}
	}

	return t.verify(ctx, "four different simultaneous requests")
}

// moment is a point in the life of a request at which a fault is injected.
type moment struct {
	name string
	// reached blocks until the request in flight gets to the point at which to inject the fault, or
	// until the context ends because the response has arrived.
	reached func(context.Context)
}

// moments returns the points during a request at which to inject a fault: after each given fraction
// of the measured response time, when the request's side effect becomes visible (if side effects
// can be counted), and when the response arrives.
func (t *trial) moments(fractions ...float64) []moment {
	var all []moment
	for _, f := range fractions {
		all = append(all, moment{
			name:    fmt.Sprintf("%v into a %v request", round(t.fraction(f)), round(t.latency)),
			reached: func(ctx context.Context) { _ = sleep(ctx, t.fraction(f)) },
		})
	}

	if t.counter.kind != noCounter {
		all = append(all, moment{"once the request's side effect was visible", func(ctx context.Context) {
			for sleep(ctx, max(t.latency/20, time.Millisecond)) == nil {
				if made, err := t.made(ctx); err != nil || made > float64(t.want)-tolerance {
					return
				}
			}
		}})
	}

	return append(all, moment{"as the response arrived", func(ctx context.Context) { <-ctx.Done() }})
}

func lostResponse(ctx context.Context, t *trial) error {
	if t.counter.kind == noCounter {
		t.gaps = append(t.gaps, gap{What: "duplicates after a disconnect cannot be detected without counting records", Flag: "--count"})
	}

	if t.Body != "" {
		const when = "a disconnect in the middle of the request body"
		if err := interrupt(ctx, t, delivery{truncate: true}, when, true); err != nil {
			return err
		}
	}

	for i, m := range t.moments(0, 0.1, 0.25, 0.4, 0.55, 0.7, 0.85, 0.95) {
		// An immediate retry overlaps the abandoned handler, and a later one sees what it left behind.
		for j, later := range []bool{false, true} {
			if !later && !t.overlaps() {
				continue
			}
			how := delivery{disconnect: m.reached, reset: (i+j)%2 == 1}
			if err := interrupt(ctx, t, how, "a disconnect "+m.name, later); err != nil {
				return err
			}
		}
	}

	return nil
}

// interrupt sends a request and disconnects without reading the response. It then retries the
// request twice and verifies that it took effect once. If later is set, the retries wait until the
// first attempt should have finished.
func interrupt(ctx context.Context, t *trial, how delivery, when string, later bool) error {
	r := t.request()
	t.expect(r)
	began := now()
	if _, err := t.send(ctx, r, how); err != nil {
		return err
	}

	if later {
		if err := sleep(ctx, max(t.fraction(1.25)-since(began), 0)+20*time.Millisecond); err != nil {
			return err
		}
	}

	got, err := t.resolve(ctx, r, "the retry after "+when, t.wait())
	if err != nil {
		return err
	}

	return t.agree(ctx, r, []response{got}, when, t.wait())
}

// equivalent sends a request and retries it with a change that should not matter, such as new
// tracing headers. The retry must return the same record. If the retry fails, it reports a server
// defect if severe is set, and otherwise a warning.
func equivalent(ctx context.Context, t *trial, change func(request) request, when string, severe bool) error {
	r := t.request()
	first, err := t.create(ctx, r)
	if err != nil {
		return err
	}

	got, err := t.attempt(ctx, change(r), when)
	switch {
	case err != nil:
		return err
	case got.ok():
		if err := checkRecord(first, got, when); err != nil {
			return err
		}
	case severe:
		return violation(neverLearns, "%s returned %s although the request had succeeded", when, got)
	default:
		t.warn("", "%s returned %s", when, got)
	}

	return t.verify(ctx, when)
}

func reordered(ctx context.Context, t *trial) error {
	return equivalent(ctx, t, func(r request) request {
		if strings.Contains(r.body, boundary) { // browsers choose a new one for each attempt
			const other = "retryproof-0a9b8c7d6e5f4321"
			r.body = strings.ReplaceAll(r.body, boundary, other)
			return r.withHeaders(map[string]string{"Content-Type": "multipart/form-data; boundary=" + other})
		}

		r.body = reverseMembers(r.body)
		return r
	}, "a retry with the same fields in another encoding", false)
}

// reverseMembers reverses the order of the members of a JSON object and of the objects nested in
// it. Other text is returned unchanged.
func reverseMembers(text string) string {
	members, err := idempotency.ObjectMembers([]byte(text))
	if err != nil {
		return text
	}

	var reversed []string
	for _, m := range slices.Backward(members) {
		reversed = append(reversed, quoteJSON(m.Name)+": "+reverseMembers(string(m.Value)))
	}

	return "{ " + strings.Join(reversed, ", ") + " }"
}

func otherHeaders(ctx context.Context, t *trial) error {
	id := strings.ReplaceAll(uuid.NewString(), "-", "")
	headers := map[string]string{
		"User-Agent":   "retryproof-check/retry",
		"Traceparent":  "00-" + id + "-" + id[:16] + "-01",
		"X-Request-Id": uuid.NewString(),
		"Date":         now().UTC().Format(http.TimeFormat),
	}
	for name := range t.Headers { // order: independent
		delete(headers, name) // it may be signed, or bound to the session
	}

	return equivalent(ctx, t, func(r request) request { return r.withHeaders(headers) },
		"a retry with new tracing and User-Agent headers", true)
}

func sameCaller(ctx context.Context, t *trial) error {
	refreshed := func(r request) request { return r.withHeaders(t.SameCaller) }
	if _, err := t.control(ctx, refreshed, "--same-caller"); err != nil {
		return err
	}
	return equivalent(ctx, t, refreshed, "a retry by the same caller with another credential", true)
}

// lateRetry retries the very first request of the check, to test that the server still has its
// idempotency key after all the traffic since then.
func lateRetry(ctx context.Context, t *trial) error {
	age := since(t.sample.at)
	if t.Lifetime > 0 && age > t.Lifetime/2 {
		t.gaps = append(t.gaps, gap{
			What: "the late retry was skipped, because its idempotency key may have expired by now",
			Flag: "--only late-retry",
		})
		return nil
	}

	// Its original side effect may still be listed, and must not count as a new one.
	r := t.sample.request
	if t.counter.kind == byRecord || t.counter.kind == byFilter {
		t.watch(r)
		made, err := t.made(ctx)
		if err != nil {
			return err
		}
		t.want = int(made + tolerance)
	}

	when := fmt.Sprintf("a retry after %v and %d other requests", age.Round(time.Second), t.sent.Load()-1)
	return t.retryLater(ctx, r, t.sample.response, when)
}

// retryLater retries r long after its first response, and verifies that it is not executed again.
// It compares only record IDs, and only warns if the retry fails, because the record may have
// changed or the stored response may have expired.
func (t *trial) retryLater(ctx context.Context, r request, first response, when string) error {
	got, err := t.attempt(ctx, r, when)
	if err != nil {
		return err
	}

	switch {
	case got.status == http.StatusUnauthorized:
		return fatalf("%s returned %s: %s", when, got, t.hint(got))
	case !got.ok():
		t.warn(neverLearns, "%s returned %s", when, got)
	default:
		if err := checkRecord(first, got, when); err != nil {
			return err
		}
	}

	return t.verify(ctx, when)
}

func afterLifetime(ctx context.Context, t *trial) error {
	r := t.request()
	first, err := t.create(ctx, r)
	if err != nil {
		return err
	}
	if err := t.verify(ctx, "an ordinary request"); err != nil {
		return err
	}

	fmt.Fprintf(t.out.Stderr, "retry-horizon: waiting %v\n", t.Lifetime)
	if err := sleep(ctx, t.Lifetime+time.Second); err != nil {
		return err
	}
	if t.counter.kind == byTotal { // other traffic is likely during a long wait
		if err := t.reset(ctx); err != nil {
			return err
		}
	}

	return t.retryLater(ctx, r, first, fmt.Sprintf("a retry after %v", t.Lifetime))
}
