package checkurl

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/retryproof/retryproof/patterns/check"
)

// Descriptions of what a server defect means for a customer, for the report's "impact" line.
// Several of the idempotency tests share them.
const (
	paidTwice   = "the customer pays twice"
	notExecuted = "the customer sees success for a request that was not executed"
	neverLearns = "the customer never learns that the request succeeded, and retries with a new key"
	wrongResult = "a client that lost the first response acts on a wrong or incomplete result"
)

// finding is a defect that an idempotency test (an experiment) observed in the server. A test
// returns if it passed. It stops with a *finding for a defect, a *miscount for a wrong number of
// side effects, or any other error if it is inconclusive.
type finding struct {
	severity check.Severity
	observed string
	// impact is what the server's defect means for a customer, such as "the customer pays twice".
	// If it is empty, the report uses the failed test's default, experiment.Impact.
	impact string

	// flag is the flag that makes the checker accept a difference that is intended.
	flag string
}

func (f *finding) Error() string { return f.observed }

func violation(impact, format string, args ...any) error {
	return &finding{severity: check.Error, observed: fmt.Sprintf(format, args...), impact: impact}
}

// miscount is the error for a wrong number of side effects. It is reported as a server defect only
// after the counter that measured it (--count or --count-command) has proved reliable.
type miscount struct {
	when string
	made float64
	want int
}

func (m *miscount) Error() string {
	return fmt.Sprintf("%s: side effects: %.4g, expected %d", m.when, m.made, m.want)
}

func (m *miscount) excess() bool { return m.made > float64(m.want) }

// tolerance is the margin for comparing counts of side effects. It absorbs floating-point rounding
// when the counter is a sum of money.
const tolerance = 1e-3

// trial is one run of an idempotency test (an experiment) against the server. It tracks the side
// effects that its requests should have.
type trial struct {
	*prober
	// patient is true if this run repeats a test that counted the wrong number of side effects. It
	// makes verify wait longer for side effects to appear.
	patient bool

	// base is the total that --count or --count-command reported when counting last restarted; side
	// effects are measured as the increase over it. It is used only if they cannot be attributed to
	// individual requests (byTotal).
	base float64
	// seen holds the number of side effects of each request, keyed by the random value that
	// replaced the request's {unique} placeholder. The numbers are used only if side effects can be
	// attributed to individual requests (byRecord or byFilter).
	seen map[string]float64
	// unread lists the requests sent since the number of side effects was last verified, whose side
	// effects must be counted again. Each is identified by the value of its {unique} placeholder.
	unread []string
	// want is the expected number of side effects, and wantOf is each request's share of it.
	want   int
	wantOf map[string]int
	// records holds the responses to new requests, to detect two that get the same record.
	records []response

	// altered lists the response fields that differed in a retry, and alteration describes that. It does
	// not end the trial, so that one run names them all.
	altered    []string
	alteration *finding

	warnings []*finding
	notes    []string
	gaps     []gap
}

// fail ends the run with a defect.
func (t *trial) fail(impact, format string, args ...any) { stop(violation(impact, format, args...)) }

// omit lists a part of this test under "not tested", with the flag that would let it run.
func (t *trial) omit(what, flag string) { t.gaps = append(t.gaps, gap{What: what, Flag: flag}) }

func (t *trial) warn(impact, format string, args ...any) {
	f := &finding{severity: check.Warn, observed: fmt.Sprintf(format, args...), impact: impact}
	t.warnings = append(t.warnings, f)
}

// note adds a remark to this test's result about server behaviour that is unusual but correct.
func (t *trial) note(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(t.notes, text) {
		t.notes = append(t.notes, text)
	}
}

// reset restarts the count of expected and observed side effects from zero. Call it after requests
// that may or may not have had a side effect.
func (t *trial) reset() {
	t.seen, t.unread, t.want, t.records = map[string]float64{}, nil, 0, nil
	t.wantOf = map[string]int{}
	if t.counter.kind == byTotal {
		t.base = t.settled()
	}
}

// watch includes r's side effects in the observed count. They are recognized by the random value
// that replaced r's {unique} placeholder. Unlike expect, it does not raise the expected count.
func (t *trial) watch(r request) {
	if _, watched := t.seen[r.unique]; !watched {
		t.seen[r.unique] = 0
	}
	if !slices.Contains(t.unread, r.unique) {
		t.unread = append(t.unread, r.unique)
	}
}

// expect records that r should cause exactly one side effect on the server, by raising the expected
// total by one.
func (t *trial) expect(r request) {
	t.watch(r)
	t.want++
	t.wantOf[r.unique]++
}

// made returns the number of side effects observed on the server since the last reset. The raw
// count is divided by the amount that one request adds to it, so one execution counts as 1.
// Without --count or --count-command, it returns the expected number.
func (t *trial) made(ctx context.Context) float64 {
	switch t.counter.kind {
	case noCounter:
		return float64(t.want)
	case byTotal:
		return (t.read(ctx, "").total - t.base) / t.counter.step

	case byRecord:
		r := t.read(ctx, "")
		for unique, n := range t.seen { // order: independent
			t.seen[unique] = max(n, r.containing(unique)) // older records may leave the page
		}

	case byFilter:
		for _, unique := range t.unread {
			t.seen[unique] = t.read(ctx, unique).total
		}
	}

	var sum float64
	for _, n := range t.seen { // order: independent
		sum += n
	}

	return sum / t.counter.step
}

// verify waits for the server to produce the expected number of side effects, and stops with a
// *miscount if it produces fewer or more. Without --count or --count-command, it always passes.
func (t *trial) verify(when string) {
	patience := t.shortWait()
	if t.patient {
		patience = t.wait()
	}

	var made float64
	want := float64(t.want)
	// After a timeout, made holds the last count, which fails the comparison below.
	t.await(patience, func() bool {
		made = t.made(t.ctx)
		return made > want-tolerance
	})
	if made < want-tolerance || made > want+tolerance {
		stop(&miscount{when: when, made: made, want: t.want})
	}

	// Also check each request separately. One that ran twice and one that was lost would cancel out in
	// the total.
	for unique, n := range t.seen { // order: independent
		if n != 0 && n/t.counter.step > float64(t.wantOf[unique])+tolerance {
			stop(&miscount{when: when, made: n / t.counter.step, want: t.wantOf[unique]})
		}
	}

	t.unread = nil
}

// excess waits briefly for delayed side effects on the server. It returns the number counted since
// the last reset, and whether that is more than the requests sent should have caused.
func (t *trial) excess() (made float64, more bool) {
	if t.counter.kind == noCounter {
		return 0, false
	}
	t.sleep(t.quiet())

	// Count every request again, including those that were already verified.
	for unique := range t.seen { // order: independent
		t.watch(request{unique: unique})
	}

	made = t.made(t.ctx)
	return made, made > float64(t.want)+tolerance
}

// checkExcess stops with a *miscount if there are too many side effects.
func (t *trial) checkExcess(when string) {
	if made, more := t.excess(); more {
		stop(&miscount{when: when, made: made, want: t.want})
	}
}

// succeed sends an ordinary request, and stops the whole check unless it succeeds within patience.
func (t *trial) succeed(r request, patience time.Duration) response {
	got := t.retry(r, patience)
	if !got.ok() {
		stop(t.unusable("an ordinary request", got))
	}
	return got
}

// create sends a request with a new idempotency key, which must succeed. It raises the expected
// number of side effects on the server by one.
func (t *trial) create(r request) response {
	got := t.succeed(r, t.wait())
	t.expect(r)
	t.checkNew(r, got, "a request with a new key")
	return got
}

// checkNew fails if the server responded to the new request r with the record that
// belongs to an earlier request.
func (t *trial) checkNew(r request, got response, when string) {
	for _, earlier := range t.records {
		if same, _ := sameRecord(earlier, got); same {
			t.fail(notExecuted, "%s returned the record of another request: %s", when, got)
		}
	}
	t.records = append(t.records, got)

	stop(t.checkOwner(r, got, when))
}

// checkOwner returns an error if got, the response to r, belongs to another request of this test
// run: it contains the random value of that request's {unique} placeholder instead of r's.
func (t *trial) checkOwner(r request, got response, when string) error {
	// The test works only on a server whose responses echo that value.
	if !t.sample.mentions(t.sample.unique) || got.mentions(r.unique) {
		return nil
	}

	for unique := range t.seen { // order: independent
		if got.mentions(unique) {
			return violation(wrongResult, "%s returned the record of another request: %s", when, got)
		}
	}

	return nil
}

// replay resends a request that has succeeded, and checks that the server's response matches first,
// the original response.
func (t *trial) replay(r request, first response, when string) {
	t.watch(r)
	got := t.retry(r, t.shortWait())
	if !got.ok() {
		t.fail(neverLearns, "%s returned %s although the request had succeeded%s", when, got, conventionHint(got))
	}

	t.compare(first, got, when)
}

func conventionHint(got response) string {
	if got.status == 0 || got.status >= 500 {
		return ""
	}
	return " (if clients treat this response as success, describe both it and ordinary successes with --success)"
}

// resolve resends a request whose outcome is unknown until the server under test returns success.
// It fails if that does not happen within the time limit patience.
func (t *trial) resolve(r request, when string, patience time.Duration) response {
	t.watch(r)
	got := t.retry(r, patience)
	if got.outcome == rejected {
		// The rejection may be this server's way to report a request that is in progress, so retry for a
		// little longer. If a retry then succeeds, the rejection was premature, which is a defect.
		temporary := got
		got = t.retryWhile(r, t.shortWait(), func(got response) bool { return !got.ok() })
		if got.ok() {
			t.failPremature(temporary, when)
		}
	}

	switch {
	case got.ok():
		stop(t.checkOwner(r, got, when))
	case got.retryAfter() > 5*time.Second && t.Wait == 0:
		stop(fmt.Errorf("%s still returned %s with Retry-After %v: raise --wait to keep retrying for longer",
			when, got, got.retryAfter()))
	case got.outcome == rejected:
		t.fail(neverLearns, "%s returned %s%s", when, got, conventionHint(got))
	default:
		t.fail(neverLearns, "%s still returned %s after %v (if the server locks keys for longer, raise --wait)",
			when, got, patience)
	}
	return got
}

func (t *trial) failPremature(got response, when string) {
	t.fail("the customer sees a failure for an order that succeeds",
		"%s returned %s, a final rejection, although the request succeeded "+
			"(if clients retry after this response, describe it with --in-progress)", when, got)
}

// overlaps reports whether the trial may send requests that overlap in time. It returns false once the
// experiment "concurrent" has failed, because every other experiment would only find the same race. In
// that case it also lists the omission under "not tested".
func (t *trial) overlaps() bool {
	skipped := gap{What: "requests that overlap; fix " + codeConcurrent + " first"}
	if t.racy && !slices.Contains(t.gaps, skipped) {
		t.gaps = append(t.gaps, skipped)
	}
	return !t.racy
}

// finish ends a test run by sending one more ordinary request and verifying the number of side
// effects on the server. That shows that --count or --count-command still counts them, and exposes
// duplicates that were still waiting in the server's job queue.
func (t *trial) finish() {
	const when = "after the last request"

	if t.counter.kind != noCounter {
		t.create(t.request())
		t.verify(when)
		t.checkExcess(when)
	}
}

// attempt sends a request that the server may legitimately reject, and returns the last response.
// It retries only after responses that appear temporary, such as 429 or 503.
func (t *trial) attempt(r request, what string) response {
	t.watch(r)
	began := now()
	got := t.retryWhile(r, t.shortWait(), func(got response) bool {
		switch got.status {
		// A 409 or a 500 is often final, so these are retried only for the short time t.quiet().
		case http.StatusConflict, http.StatusInternalServerError:
			return !got.ok() && got.outcome != rejected && since(began) < t.quiet()
		}
		return got.temporary()
	})

	if got.status == http.StatusTooManyRequests {
		stop(t.unusable(what, got))
	}
	return got
}
