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
// returns nil if it passed, a *finding for a defect, a *miscount for a wrong number of side
// effects, or any other error if it is inconclusive.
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
	want   int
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
func (t *trial) reset(ctx context.Context) error {
	t.seen, t.unread, t.want, t.records = map[string]float64{}, nil, 0, nil
	if t.counter.kind != byTotal {
		return nil
	}

	r, err := t.settled(ctx, "")
	t.base = r.total
	return err
}

// watch includes r's side effects in the observed count. They are recognized by the random value
// that replaced r's {unique} placeholder. Unlike expect, it does not raise the expected count.
func (t *trial) watch(r request) {
	t.seen[r.unique] += 0
	if !slices.Contains(t.unread, r.unique) {
		t.unread = append(t.unread, r.unique)
	}
}

// expect records that r should cause exactly one side effect on the server, by raising the expected
// total by one.
func (t *trial) expect(r request) {
	t.watch(r)
	t.want++
}

// made returns the number of side effects observed on the server since the last reset. The raw
// count is divided by the amount that one request adds to it, so one execution counts as 1.
// Without --count or --count-command, it returns the expected number.
func (t *trial) made(ctx context.Context) (float64, error) {
	switch t.counter.kind {
	case noCounter:
		return float64(t.want), nil
	case byTotal:
		r, err := t.read(ctx, "")
		return (r.total - t.base) / t.counter.step, err

	case byRecord:
		r, err := t.read(ctx, "")
		if err != nil {
			return 0, err
		}
		for unique, n := range t.seen { // order: independent
			t.seen[unique] = max(n, r.containing(unique)) // older records may leave the page
		}

	case byFilter:
		for _, unique := range t.unread {
			r, err := t.read(ctx, unique)
			if err != nil {
				return 0, err
			}
			t.seen[unique] = r.total
		}
	}

	var sum float64
	for _, n := range t.seen { // order: independent
		sum += n
	}

	return sum / t.counter.step, nil
}

// verify waits for the server to produce the expected number of side effects, and returns a
// *miscount if it produces fewer or more. Without --count or --count-command, it always passes.
func (t *trial) verify(ctx context.Context, when string) error {
	patience := t.shortWait()
	if t.patient {
		patience = t.wait()
	}

	var made float64
	want := float64(t.want)
	err := t.await(ctx, patience, func() (done bool, err error) {
		made, err = t.made(ctx)
		return made > want-tolerance, err
	})
	if err != nil {
		return err
	}
	if made < want-tolerance || made > want+tolerance {
		return &miscount{when: when, made: made, want: t.want}
	}

	t.unread = nil
	return nil
}

// excess waits briefly for delayed side effects on the server. It returns the number counted since
// the last reset, and whether that is more than the requests sent should have caused.
func (t *trial) excess(ctx context.Context) (made float64, more bool, err error) {
	if t.counter.kind == noCounter {
		return 0, false, nil
	}
	if err := sleep(ctx, t.quiet()); err != nil {
		return 0, false, err
	}

	for unique := range t.seen { // order: independent
		t.watch(request{unique: unique})
	}

	made, err = t.made(ctx)
	return made, made > float64(t.want)+tolerance, err
}

// create sends a request with a new idempotency key and returns an error unless it succeeds. It
// raises the expected number of side effects on the server by one.
func (t *trial) create(ctx context.Context, r request) (response, error) {
	got, err := t.retry(ctx, r, t.wait())
	if err != nil {
		return got, err
	}
	if !got.ok() {
		return got, fatalf("an ordinary request returned %s: %s", got, t.hint(got))
	}

	t.expect(r)
	return got, t.checkNew(r, got, "a request with a new key")
}

// checkNew returns an error if the server responded to the new request r with the record that
// belongs to an earlier request.
func (t *trial) checkNew(r request, got response, when string) error {
	for _, earlier := range t.records {
		if same, _ := sameRecord(earlier, got); same {
			return violation(notExecuted, "%s returned the record of another request: %s", when, got)
		}
	}
	t.records = append(t.records, got)

	return t.checkOwner(r, got, when)
}

// checkOwner returns an error if got, the response to r, belongs to another request of this test
// run: it contains the random value of that request's {unique} placeholder instead of r's.
func (t *trial) checkOwner(r request, got response, when string) error {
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
func (t *trial) replay(ctx context.Context, r request, first response, when string) error {
	t.watch(r)
	got, err := t.retry(ctx, r, t.shortWait())
	if err != nil {
		return err
	}
	if !got.ok() {
		return violation(neverLearns, "%s returned %s although the request had succeeded%s",
			when, got, conventionHint(got))
	}

	return t.compare(first, got, when)
}

func conventionHint(got response) string {
	if got.status == 0 || got.status >= 500 {
		return ""
	}
	return " (if clients treat this response as success, describe both it and ordinary successes with --success)"
}

// resolve resends a request whose outcome is unknown until the server under test returns success.
// It returns an error if that does not happen within the time limit patience.
func (t *trial) resolve(
	ctx context.Context, r request, when string, patience time.Duration,
) (response, error) {
	t.watch(r)
	got, err := t.retry(ctx, r, patience)
	if err == nil && got.outcome == rejected {
		// It may be the server's own way to report a request that is in progress.
		temporary := got
		got, err = t.retryWhile(ctx, r, t.shortWait(), func(got response) bool { return !got.ok() })
		if got.ok() {
			return got, prematureRejection(temporary, when)
		}
	}

	switch {
	case err != nil:
		return got, err
	case got.ok():
		return got, t.checkOwner(r, got, when)
	case got.retryAfter() > 5*time.Second && t.Wait == 0:
		return got, fmt.Errorf("%s still returned %s with Retry-After %v: raise --wait to keep retrying for longer",
			when, got, got.retryAfter())
	case got.outcome == rejected:
		return got, violation(neverLearns, "%s returned %s%s", when, got, conventionHint(got))
	}

	return got, violation(neverLearns, "%s still returned %s after %v (if the server locks keys for longer, raise --wait)",
		when, got, patience)
}

func prematureRejection(got response, when string) error {
	return violation("the customer sees a failure for an order that succeeds",
		"%s returned %s, a final rejection, although the request succeeded "+
			"(if clients retry after this response, describe it with --in-progress)", when, got)
}

// overlaps reports whether the trial may send requests that overlap. It may not if those have failed
// already, because every experiment would then find the same race.
func (t *trial) overlaps() bool {
	if skipped := (gap{What: "requests that overlap; fix " + codeConcurrent + " first"}); t.racy && !slices.Contains(t.gaps, skipped) {
		t.gaps = append(t.gaps, skipped)
	}
	return !t.racy
}

// finish ends a test run by sending one more ordinary request and verifying the number of side
// effects on the server. That shows that --count or --count-command still counts them, and exposes
// duplicates that were still waiting in the server's job queue.
func (t *trial) finish(ctx context.Context) error {
	if t.counter.kind == noCounter {
		return nil
	}
	if _, err := t.create(ctx, t.request()); err != nil {
		return err
	}

	const when = "after the last request"
	if err := t.verify(ctx, when); err != nil {
		return err
	}

	made, more, err := t.excess(ctx)
	if err == nil && more {
		return &miscount{when: when, made: made, want: t.want}
	}

	return err
}

// attempt sends a request that the server may legitimately reject, and returns the last response.
// It retries only after responses that appear temporary, such as 429 or 503.
func (t *trial) attempt(ctx context.Context, r request, what string) (response, error) {
	t.watch(r)
	began := now()
	got, err := t.retryWhile(ctx, r, t.shortWait(), func(got response) bool {
		switch got.status {
		case http.StatusConflict, http.StatusInternalServerError: // these are often final
			return !got.ok() && got.outcome != rejected && since(began) < t.quiet()
		}
		return got.outcome == inProgress || got.outcome == failed
	})

	if err == nil && got.status == http.StatusTooManyRequests {
		return got, fatalf("%s returned %s: %s", what, got, t.hint(got))
	}

	return got, err
}
