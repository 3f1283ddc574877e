package checkurl

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"
)

const (
	// samples is the number of ordinary requests that are sent before the experiments, to learn how
	// the server behaves.
	samples = 3
	// startupWait is how long the first request or counter read is retried, in case the server
	// under test is still starting.
	startupWait = 5 * time.Second
)

// sample is one ordinary request sent before the experiments, with its response and its effect on
// the count of side effects.
type sample struct {
	request request
	got     response
	step    float64 // how much the request changed the count of side effects
}

// baseline sends a few ordinary requests before the experiments. It learns the server's response
// time, ID field and response to duplicates, and verifies that each request changes the side effect
// counter equally. The only server defect that it reports is a request with a new key that was not
// executed.
func (p *prober) baseline(ctx context.Context) error {
	switch {
	case strings.Contains(p.Count+p.Select+p.CountBy, uniqueMark):
		p.counter.kind = byFilter
	case p.Count != "" || p.CountBy != "":
		p.counter.kind = byTotal
	}

	var taken []sample
	for tries := 0; len(taken) < samples; tries++ {
		s, err := p.takeSample(ctx)
		if err != nil {
			return err
		}
		if s.got.attempts > 1 && tries < 3*samples { // a retry may have been executed too
			continue
		}

		if len(taken) == 0 {
			p.sample.request, p.sample.response, p.sample.at = s.request, s.got, now()
			p.counter.step = s.step
		}

		taken = append(taken, s)
		if err := p.checkSample(taken[0], s); err != nil {
			return err
		}
	}

	if err := p.learnID(taken); err != nil {
		return err
	}
	p.interpret(&p.sample.response)

	return p.learnDuplicates(ctx, taken[samples-1])
}

func (p *prober) takeSample(ctx context.Context) (s sample, err error) {
	s.request = p.request()
	var before reading
	if p.counter.kind != noCounter {
		if before, err = p.read(ctx, s.request.unique); err != nil {
			return s, err
		}
	}
	if p.counter.kind == byFilter && before.total != 0 {
		return s, fatalf(
			"counted %g records for a value of the {unique} placeholder that was never sent, "+
				"so the {unique} filter in --count, --select or --count-command has no effect",
			before.total)
	}

	if s.got, err = p.sendSample(ctx, &s.request); err != nil {
		return s, err
	}
	if p.latency == 0 || s.got.latency < p.latency {
		p.latency = max(s.got.latency, time.Microsecond)
	}

	if p.counter.kind != noCounter {
		s.step, err = p.measureStep(ctx, s, before)
	}

	return s, err
}

// sendSample sends one of the ordinary requests that precede the experiments, and returns a fatal
// error unless it succeeds. If the server rejects the first request as malformed, it tries again
// with a quoted idempotency key and keeps that form if it works.
func (p *prober) sendSample(ctx context.Context, r *request) (response, error) {
	first := p.latency == 0
	patience := p.wait()
	if first {
		patience = min(patience, startupWait)
	}

	got, err := p.retryWhile(ctx, *r, patience, func(got response) bool {
		return (got.outcome == failed || got.outcome == inProgress) && !untrusted(got)
	})
	if err != nil {
		return got, err
	}

	// The IETF draft requires quotes around the key, and a strict server enforces them.
	malformed := got.status == http.StatusBadRequest || got.status == http.StatusUnprocessableEntity
	if first && malformed && p.Headers[p.KeyHeader] == keyMark {
		quoted := map[string]string{p.KeyHeader: `"` + keyMark + `"`}
		if again, err := p.retry(ctx, r.withHeaders(quoted), patience); err == nil && again.ok() {
			p.Headers[p.KeyHeader] = quoted[p.KeyHeader]
			*r, got = r.withHeaders(quoted), again
		}
	}

	if !got.ok() {
		return got, fatalf("an ordinary request returned %s: %s", got, p.hint(got))
	}

	return got, nil
}

func untrusted(got response) bool {
	var invalid *tls.CertificateVerificationError
	return errors.As(got.cause, &invalid)
}

// hint returns advice for the user on what to check after an ordinary request failed with got.
func (p *prober) hint(got response) string {
	switch {
	case untrusted(got):
		return "pass the certificate authority with --cacert"
	case got.status == 0:
		return "check the URL and that the server is running"
	case got.unauthenticated() || got.status == http.StatusForbidden:
		return "check that the credentials in the request headers (-H) are correct and have not expired"
	case got.status == http.StatusTooManyRequests:
		return "raise the server's rate limit for this run"
	case got.status/100 == 3:
		return "test the URL that the server redirects to"
	case got.status >= 500:
		return "check the server's log"
	case p.latency > 0 && !p.contains(uniqueMark):
		return "if a request field must differ between orders, put the {unique} placeholder in it"
	case p.latency > 0 && got.status >= 400:
		return "earlier requests succeeded, so check whether they used up the stock, funds or quota that this request needs"
	}
	return "correct the request, or pass --success if this response means success"
}

// measureStep waits for the side effects of the request in s, and returns how much they changed the
// count of side effects. before is the count taken before that request.
func (p *prober) measureStep(ctx context.Context, s sample, before reading) (float64, error) {
	unique := s.request.unique
	patience := p.shortWait()
	if s.got.status == http.StatusAccepted {
		patience = p.wait()
	}

	err := p.await(ctx, patience, func() (bool, error) {
		r, err := p.read(ctx, unique)
		return r.containing(unique) > 0 || p.counter.kind != byRecord && r.total != before.total, err
	})
	if err == nil {
		err = sleep(ctx, p.quiet())
	}
	if err != nil {
		return 0, err
	}

	after, err := p.read(ctx, unique)
	if p.counter.kind == byTotal && p.counter.step == 0 && after.containing(unique) > 0 {
		p.counter.kind = byRecord
	}
	if p.counter.kind == byRecord {
		return after.containing(unique), err
	}

	return after.total - before.total, err
}

// checkSample verifies that the ordinary request s changed the side effect counter by the same
// nonzero amount as the first one did.
func (p *prober) checkSample(first, s sample) error {
	switch {
	case p.counter.kind == noCounter:
		return nil
	case first.step == 0:
		return fatalf("the number of records did not change after a request that returned %s: "+
			"check --count and --select, or raise --wait; %s", s.got, counterHint)
	case math.Abs(s.step/first.step-1) < tolerance:
		return nil
	}

	sameRecord := s.got.mentions(first.request.unique) && !s.got.mentions(s.request.unique) ||
		slices.Equal(first.got.body, s.got.body) && slices.ContainsFunc(s.got.fields, field.identifier)
	if s.step == 0 && sameRecord {
		return violation(notExecuted,
			"a request with a new key returned the previous request's record and had no side effect: %s", s.got)
	}

	return fatalf("the number of records changed by %g for one valid request but by %g for another: %s",
		first.step, s.step, counterHint)
}

// learnID finds the response field or Location header that holds the ID of the created record. The
// value must differ between the sampled responses and must not be an echo of the request. If
// --id is set, learnID only verifies that the values it selects differ.
func (p *prober) learnID(taken []sample) error {
	distinct := func() bool {
		seen := map[string]bool{"": true}
		for _, s := range taken {
			id := p.recordID(s.got)
			echo := strings.Contains(id, s.request.unique) || strings.Contains(id, s.request.key)
			if seen[id] || echo && p.idPath == nil {
				return false
			}
			seen[id] = true
		}
		return true
	}

	if p.idPath != nil {
		if distinct() {
			return nil
		}
		return fatalf("--id %s does not select a different value for each new record; the first response was %s",
			p.ID, taken[0].got)
	}

	candidates := slices.DeleteFunc(slices.Clone(taken[0].got.fields), func(f field) bool {
		return !f.identifier() || p.ignores(f)
	})
	slices.SortStableFunc(candidates, func(a, b field) int { return idRank(a) - idRank(b) })
	for _, f := range candidates {
		if p.idField = f.path; distinct() {
			return nil
		}
	}

	if p.idField, p.idInLocation = "", true; distinct() {
		return nil
	}

	p.idInLocation = false
	if p.counter.kind == noCounter {
		return fatalf("side effects cannot be observed, because the responses have no distinct IDs (%s): "+
			"set --count, --count-command or --id", taken[0].got)
	}

	return nil
}

// idRank ranks how likely the response field f is to hold the created record's ID; lower is more
// likely. It prefers the least nested fields, and among those the one named id.
func idRank(f field) int {
	rank := 2 * strings.Count(f.path, ".")
	if snakeCase(f.name) != "id" {
		rank++
	}
	return rank
}

// learnDuplicates retries a finished request to learn how the server responds to duplicates. If the
// response is not a success but identifies the original record, such as a 409 with its ID, later
// responses of that form count as replays.
func (p *prober) learnDuplicates(ctx context.Context, s sample) error {
	p.interpret(&s.got)
	got, err := p.retry(ctx, s.request, p.shortWait())
	if err != nil || got.ok() || got.status == 0 || got.status >= 500 || s.got.id == "" {
		return err
	}

	for _, f := range got.fields {
		if f.value == s.got.id && (f.identifier() || len(f.value) > 8) {
			p.duplicateStatus, p.duplicateField = got.status, f.path
			return nil
		}
	}
	if locates(got, s.got) {
		p.duplicateStatus = got.status
	}

	return nil
}

// summary returns the report's "baseline" line: the status and latency of an ordinary request,
// where its record ID is, and how it changes the side effect counter. It lets the user see whether
// the checker detected these correctly.
func (p *prober) summary() string {
	parts := []string{fmt.Sprintf("%d in %v", p.sample.status, round(p.latency))}
	switch {
	case p.idPath != nil:
		parts = append(parts, "record ID in "+p.ID)
	case p.idField != "":
		parts = append(parts, "record ID in $."+p.idField)
	case p.idInLocation:
		parts = append(parts, "record ID in the Location header")
	default:
		parts = append(parts, "no ID")
	}

	if p.counter.kind != noCounter {
		parts = append(parts, fmt.Sprintf("record count changes by %+g per request", p.counter.step))
	}
	if p.counter.lag > 0 {
		parts = append(parts, fmt.Sprintf("records appear up to %v after the response", round(p.counter.lag)))
	}

	return strings.Join(parts, ", ")
}

func round(d time.Duration) time.Duration {
	if d < 10*time.Millisecond {
		return d.Round(10 * time.Microsecond)
	}
	return d.Round(time.Millisecond)
}
