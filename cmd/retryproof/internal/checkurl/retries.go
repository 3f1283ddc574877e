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

// sameKey tests that four retries of a finished request return its result, and have no further side
// effect.
func sameKey(t *trial) {
	r := t.request()
	first := t.create(r)

	// The first retry is immediate, to catch a key that is stored after the response is sent.
	// Each uses a new connection, and so reaches every instance behind a small round-robin balancer.
	for i := range 4 {
		t.replay(r, first, fmt.Sprintf("retry %d", i+1))
	}

	if t.duplicate.status >= 400 {
		// Suggest a rule such as "409 $.order_id". A rule cannot name a header, so for Location it has
		// only the status.
		successRule := strings.TrimSuffix(fmt.Sprint(t.duplicate.status, " $.", t.duplicate.field), " $."+locationField)
		t.warn("a standard HTTP client reports a failure although the order was created",
			"a retry returns %d with the original record's ID (if clients treat that as success, pass --success %s)",
			t.duplicate.status, shellQuote(successRule))
	}

	t.verify("one request and four retries")
}

// together sends the requests so that they complete at the same instant: each connection holds
// back its last byte until all are ready.
func (t *trial) together(requests ...request) []response {
	// A server that handles one connection at a time may never let all of them become ready.
	gate, open := context.WithTimeout(t.ctx, time.Second)
	defer open()

	var ready sync.WaitGroup
	var all errgroup.Group
	responses := make([]response, len(requests))
	ready.Add(len(requests))
	for i, r := range requests {
		all.Go(func() (err error) {
			arrived := sync.OnceFunc(ready.Done)
			defer arrived()

			responses[i], err = t.send(t.ctx, r, delivery{beforeLastByte: func() {
				arrived()
				<-gate.Done()
			}})
			return err
		})
	}

	ready.Wait()
	_ = sleep(gate, 10*time.Millisecond) // lets the server accept the connections; ends early on a timeout
	open()

	stop(all.Wait())
	return responses
}

// staggered sends r and then 12 duplicates of it at even intervals. from and to bound the
// duplicates' delays, as fractions of the server's measured response time.
func (t *trial) staggered(r request, from, to float64) []response {
	const copies = 12

	var all errgroup.Group
	responses := make([]response, 1+copies)
	for i := range responses {
		all.Go(func() (err error) {
			if i > 0 {
				if err := sleep(t.ctx, t.fraction(from+(to-from)*float64(i)/copies)); err != nil {
					return err
				}
			}
			responses[i], err = t.send(t.ctx, r, delivery{})
			return err
		})
	}

	stop(all.Wait())
	return responses
}

// fraction returns the server's measured response time multiplied by f.
func (p *prober) fraction(f float64) time.Duration { return time.Duration(f * float64(p.latency)) }

// agree retries r until it succeeds, and verifies that r had exactly one side effect and that all
// successful responses report the same result. earlier holds the responses to previous attempts.
func (t *trial) agree(r request, earlier []response, when string, patience time.Duration) {
	last := t.resolve(r, "the retry after "+when, patience)
	successes := slices.DeleteFunc(append(slices.Clone(earlier), last), func(got response) bool {
		return !got.ok()
	})

	// It is not known which response came from the attempt that was executed. Treat as the original the
	// response that differs least from that of an ordinary request.
	original := slices.MinFunc(successes, func(a, b response) int {
		return len(t.differences(t.sample.response, a)) - len(t.differences(t.sample.response, b))
	})
	for _, got := range successes {
		t.compare(original, got, "one of the attempts after "+when)
	}

	t.verify(when)
}

// concurrent tests that overlapping copies of a request take effect once, and that none gets a final
// rejection. Five rounds send the copies at the same instant, and two more spread them over time.
func concurrent(t *trial) {
	const bursts, copies = 5, 10

	for round := range bursts + 2 {
		r := t.request()
		t.expect(r)

		var responses []response
		var when string
		switch round {
		case bursts: // catches a lock that expires, or that a rejected duplicate releases
			when = "duplicates sent while the first request was running"
			responses = t.staggered(r, 0, 1)
		case bursts + 1: // catches a gap between releasing the lock and storing the result
			when = "duplicates sent as the first request finished"
			responses = t.staggered(r, 0.75, 1.15)
		default:
			when = fmt.Sprintf("%d simultaneous copies", copies)
			responses = t.together(slices.Repeat([]request{r}, copies)...)
		}
		t.agree(r, responses, when, t.wait())

		for _, got := range responses {
			if got.outcome == rejected {
				t.failPremature(got, "one of the "+when)
			} else if got.status == http.StatusInternalServerError && got.outcome == failed {
				t.note("a concurrent duplicate request can get a 500; retrying it was safe")
			}
		}
	}

	concurrentKeys(t)
}

// concurrentKeys sends four requests with different idempotency keys at the same time, and verifies
// that each gets its own record. It catches a server that shares state between requests.
func concurrentKeys(t *trial) {
	const when = "one of four different simultaneous requests"

	requests := []request{t.request(), t.request(), t.request(), t.request()}
	for _, r := range requests {
		t.expect(r)
	}

	for i, got := range t.together(requests...) {
		r := requests[i]
		if !got.ok() {
			got = t.resolve(r, when, t.wait())
		}
		t.checkNew(r, got, when)
		t.replay(r, got, "the retry of "+when)
	}

	t.verify("four different simultaneous requests")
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
			_ = catch(func() { // ctx may end during a count
				for sleep(ctx, max(t.latency/20, time.Millisecond)) == nil {
					if t.made(ctx) > float64(t.want)-tolerance {
						return
					}
				}
			})
		}})
	}

	return append(all, moment{"as the response arrived", func(ctx context.Context) { <-ctx.Done() }})
}

// lostResponse tests that a request takes effect once if its client disconnects and retries. It
// disconnects in the middle of the body, and then at several points while the server is working.
func lostResponse(t *trial) {
	if t.counter.kind == noCounter {
		t.omit("duplicates after a disconnect cannot be detected without counting records", "--count")
	}
	if t.Body != "" {
		const later = true // retry once the server has given up on the first attempt
		interrupt(t, delivery{truncate: true}, "a disconnect in the middle of the request body", later)
	}

	for i, m := range t.moments(0, 0.1, 0.25, 0.4, 0.55, 0.7, 0.85, 0.95) {
		// An immediate retry overlaps the abandoned handler, and a later one sees what it left behind.
		for j, later := range []bool{false, true} {
			if later || t.overlaps() {
				how := delivery{disconnect: m.reached, reset: (i+j)%2 == 1} // alternate TCP FIN and RST
				interrupt(t, how, "a disconnect "+m.name, later)
			}
		}
	}
}

// interrupt sends a request and disconnects without reading the response. It then retries the
// request twice and verifies that it took effect once. If later is set, the retries wait until the
// first attempt should have finished.
func interrupt(t *trial, how delivery, when string, later bool) {
	r := t.request()
	t.expect(r)
	began := now()
	must(t.send(t.ctx, r, how))
	if later {
		t.sleep(max(t.fraction(1.25)-since(began), 0) + 20*time.Millisecond)
	}

	got := t.resolve(r, "the retry after "+when, t.wait())
	t.agree(r, []response{got}, when, t.wait())
}

// equivalent sends a request and retries it with a change that should not matter, such as new
// tracing headers. The retry must return the same record. If the retry fails, it reports a server
// defect if severe is set, and otherwise a warning.
func equivalent(t *trial, change func(request) request, when string, severe bool) {
	r := t.request()
	first := t.create(r)

	switch got := t.attempt(change(r), when); {
	case got.ok():
		checkRecord(first, got, when)
	case severe:
		t.fail(neverLearns, "%s returned %s although the request had succeeded", when, got)
	default:
		t.warn("", "%s returned %s", when, got)
	}

	t.verify(when)
}

// reordered tests a retry whose body has the same fields in another encoding: a new multipart
// boundary, or JSON members in reverse order.
func reordered(t *trial) {
	const severe = false // a rejection is only a warning
	equivalent(t, func(r request) request {
		if strings.Contains(r.body, boundary) { // browsers choose a new one for each attempt
			const other = "retryproof-0a9b8c7d6e5f4321"
			r.body = strings.ReplaceAll(r.body, boundary, other)
			return r.withHeaders(headers{"Content-Type": "multipart/form-data; boundary=" + other})
		}

		r.body = reverseMembers(r.body)
		return r
	}, "a retry with the same fields in another encoding", severe)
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

// otherHeaders tests that a retry is still recognized if it has new values in the headers that
// clients and proxies change for each attempt.
func otherHeaders(t *trial) {
	id := strings.ReplaceAll(uuid.NewString(), "-", "")
	changed := headers{
		"User-Agent":   "retryproof-check/retry",
		"Traceparent":  "00-" + id + "-" + id[:16] + "-01",
		"X-Request-Id": uuid.NewString(),
		"Date":         now().UTC().Format(http.TimeFormat),
	}
	for name := range t.Headers { // order: independent
		// Keep a header that the user has set, because it may be signed or bound to the session.
		delete(changed, name)
	}

	const severe = true // a rejection is a defect
	equivalent(t, func(r request) request { return r.withHeaders(changed) },
		"a retry with new tracing and User-Agent headers", severe)
}

// sameCaller tests that a retry is still recognized if it has another credential of the same user,
// such as a refreshed token.
func sameCaller(t *trial) {
	refreshed := func(r request) request { return r.withHeaders(t.SameCaller) }
	t.control(refreshed, "--same-caller")
	equivalent(t, refreshed, "a retry by the same caller with another credential", true)
}

// lateRetry retries the very first request of the check, to test that the server still has its
// idempotency key after all the traffic since then.
func lateRetry(t *trial) {
	age := since(t.sample.at)
	if t.Lifetime > 0 && age > t.Lifetime/2 {
		t.omit("the late retry was skipped, because its idempotency key may have expired by now", "--only late-retry")
		return
	}

	// The counter may still list the side effect that the request had when it was first sent. Add what
	// it lists to the expected count, so that the retry is not blamed for it.
	r := t.sample.request
	if t.counter.kind == byRecord || t.counter.kind == byFilter {
		t.watch(r)
		for range int(t.made(t.ctx) + tolerance) {
			t.expect(r)
		}
	}

	when := fmt.Sprintf("a retry after %v and %d other requests", age.Round(time.Second), t.sent.Load()-1)
	t.retryLater(r, t.sample.response, when)
}

// retryLater retries r long after its first response, and verifies that it is not executed again.
// It compares only record IDs, and only warns if the retry fails, because the record may have
// changed or the stored response may have expired.
func (t *trial) retryLater(r request, first response, when string) {
	switch got := t.attempt(r, when); {
	case got.status == http.StatusUnauthorized:
		stop(t.unusable(when, got))
	case !got.ok():
		t.warn(neverLearns, "%s returned %s", when, got)
	default:
		checkRecord(first, got, when)
	}

	t.verify(when)
}

// afterLifetime tests that a retry is not executed again after the server's stored response has
// expired, which takes as long as --lifetime says.
func afterLifetime(t *trial) {
	r := t.request()
	first := t.create(r)
	t.verify("an ordinary request")

	fmt.Fprintf(t.out.Stderr, "retry-horizon: waiting %v\n", t.Lifetime)
	t.sleep(t.Lifetime + time.Second)
	if t.counter.kind == byTotal { // other traffic is likely during a long wait
		t.reset()
	}

	t.retryLater(r, first, fmt.Sprintf("a retry after %v", t.Lifetime))
}
