package checkurl

import (
	"cmp"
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
func (p *prober) baseline() {
	switch {
	case isFilter(p.Count + p.Select + p.CountBy):
		p.counter.kind = byFilter
	case p.Count != "" || p.CountBy != "":
		p.counter.kind = byTotal
	}

	// The request that is prepared first is sent second. Otherwise cart 1 would become order 1 in a new
	// database, and so on, and learnID could not tell the order's ID from the cart's.
	second := p.request()

	var taken []sample
	for tries := 0; len(taken) < samples; tries++ {
		r := second.withHeaders(p.Headers) // the first sample may have added quotes to the key
		if tries != 1 {
			r = p.request()
		}
		s := p.takeSample(r)
		// Discard a sample that needed a retry, because the server may have executed it more than once.
		// After 3*samples tries, use such samples anyway, so that the loop ends.
		if s.got.attempts > 1 && tries < 3*samples {
			continue
		}

		if len(taken) == 0 {
			p.sample.request, p.sample.response, p.sample.at = s.request, s.got, now()
			p.counter.step = s.step
		}

		taken = append(taken, s)
		// Each sample must change the count as the first one did. stop ends the check after an error.
		stop(p.checkSample(taken[0], s))
	}

	// Retry the last two of the three samples, to learn how the server responds to a duplicate. One
	// retry is not enough, because an unrelated field of its response may equal a small record ID by
	// chance.
	var replays []response
	for _, s := range taken[1:] {
		replays = append(replays, p.retry(s.request, p.shortWait()))
	}

	stop(p.learnID(taken))
	p.learnReplays(taken[1:], replays)
	p.learned = true
	p.interpret(&p.sample.response) // again, now that the server's conventions are known
}

// takeSample sends one ordinary request, and measures how much it changes the count of side effects.
// It also keeps the shortest response time in p.latency.
func (p *prober) takeSample(r request) sample {
	s := sample{request: r}
	var before reading
	if p.counter.kind != noCounter {
		before = p.read(p.ctx, s.request.unique)
	}
	if p.counter.kind == byFilter && before.total != 0 {
		stop(fatalf(
			"counted %g records for a request that was never sent, "+
				"so the filter in --count, --select or --count-command has no effect",
			before.total))
	}

	s.got = p.sendSample(&s.request)
	if p.latency == 0 || s.got.latency < p.latency {
		p.latency = max(s.got.latency, time.Microsecond)
	}

	if p.counter.kind != noCounter {
		s.step = p.measureStep(s, before)
	}
	return s
}

// sendSample sends one of the ordinary requests that precede the experiments, and stops the
// check unless it succeeds. If the server rejects the first request as malformed, it tries again
// with a quoted idempotency key and keeps that form if it works.
func (p *prober) sendSample(r *request) response {
	first := p.latency == 0 // no request has succeeded yet
	patience := p.wait()
	if first {
		patience = min(patience, startupWait)
	}

	got := p.retryWhile(*r, patience, func(got response) bool { return got.temporary() && !untrusted(got) })

	// The IETF draft requires quotes around the key, and a strict server enforces them.
	malformed := got.status == http.StatusBadRequest || got.status == http.StatusUnprocessableEntity
	if first && malformed && p.Headers[p.KeyHeader] == keyMark {
		const quoted = `"` + keyMark + `"`
		changed := r.withHeaders(headers{p.KeyHeader: quoted})
		_ = catch(func() { // on failure, the first response is reported
			if again := p.retry(changed, patience); again.ok() {
				p.Headers[p.KeyHeader] = quoted
				*r, got = changed, again
			}
		})
	}

	if !got.ok() {
		stop(p.unusable("an ordinary request", got))
	}
	return got
}

func untrusted(got response) bool {
	var invalid *tls.CertificateVerificationError
	return errors.As(got.cause, &invalid)
}

const (
	keyHint    = "if the request contains its idempotency key, replace that with {key}"
	uniqueHint = "if a request field must differ between orders, put the {unique} placeholder in it"
)

// unusable returns the fatal error for a response that says nothing about idempotency.
func (p *prober) unusable(what string, got response) error {
	return fatalf("%s returned %s: %s", what, got, p.hint(got))
}

// hint returns advice for the user on what to check after an ordinary request failed with got.
func (p *prober) hint(got response) string {
	onlyFirstAccepted := p.latency > 0 && !p.learned && got.status/100 == 4

	switch {
	case untrusted(got):
		return "pass the certificate authority with --cacert"
	case got.status == 0:
		return "check the URL and that the server is running"
	case onlyFirstAccepted && p.Prepare == "" && got.status != http.StatusTooManyRequests:
		return "the first request succeeded; " + prepareHint + "; " + uniqueHint + "; " + keyHint
	case got.status == http.StatusUnauthorized || got.status == http.StatusForbidden:
		return "check that the credentials in the request headers (-H) are correct and have not expired"
	case got.status == http.StatusTooManyRequests:
		return "raise the server's rate limit for this run"
	case got.status/100 == 3:
		return "test the URL that the server redirects to"
	case got.status >= 500:
		return "check the server's log"
	case p.latency > 0 && !p.contains(uniqueMark):
		return uniqueHint + "; " + keyHint
	case p.latency > 0 && got.status >= 400:
		return "earlier requests succeeded, so check whether they used up the stock, funds or quota that this request needs; " + keyHint
	}
	return "correct the request, or pass --success if this response means success"
}

// measureStep waits for the side effects of the request in s, and returns how much they changed the
// count of side effects. before is the count taken before that request.
func (p *prober) measureStep(s sample, before reading) float64 {
	unique := s.request.unique
	patience := p.shortWait()
	if s.got.status == http.StatusAccepted {
		patience = p.wait()
	}

	p.await(patience, func() bool {
		r := p.read(p.ctx, unique)
		return r.containing(unique) > 0 || p.counter.kind != byRecord && r.total != before.total
	})
	p.sleep(p.quiet())

	after := p.read(p.ctx, unique)
	// If the first sample shows up in a list of records, count each request's own records from now
	// on. Unlike the total, they are not disturbed by other traffic.
	if p.counter.kind == byTotal && p.counter.step == 0 && after.containing(unique) > 0 {
		p.counter.kind = byRecord
	}
	if p.counter.kind == byRecord {
		return after.containing(unique)
	}
	return after.total - before.total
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

	// Decide whether the server responded to s with the first request's record. It did if the response
	// has the first request's {unique} value instead of that of s. If the request has no {unique}
	// placeholder, it did if the two response bodies are equal.
	sameRecord := s.got.mentions(first.request.unique) && !s.got.mentions(s.request.unique) ||
		!p.contains(uniqueMark) && slices.Equal(first.got.body, s.got.body)
	if s.step == 0 && sameRecord {
		return violation(notExecuted,
			"a request with a new key returned the previous request's record and had no side effect: %s (%s; %s)",
			s.got, keyHint, prepareHint)
	}

	return fatalf("the number of records changed by %g for one valid request but by %g for another: %s",
		first.step, s.step, counterHint)
}

// learnID sets p.idFields, the response fields that identify a created record. They are those that
// have a different value in every sample and do not merely echo the request. If --id is set, it only
// verifies that this field differs. It returns an error if the check cannot observe side effects.
func (p *prober) learnID(taken []sample) error {
	for _, f := range taken[0].got.fields {
		seen := map[string]bool{}
		alwaysPrepared := true
		for _, s := range taken {
			value, ok := valueAt(s.got.fields, f.path)
			alwaysPrepared = alwaysPrepared && s.request.echoesPrepared(value)
			lower := strings.ToLower(value)
			echo := strings.Contains(lower, s.request.unique) || strings.Contains(lower, s.request.key)
			if ok && (!echo || p.ID != "") {
				seen[value] = true
			}
		}
		detected := p.ID == "" && !p.ignores(f) && !alwaysPrepared
		eligible := detected || f.path == plainPath(p.ID)
		if len(seen) == samples && eligible {
			p.idFields = append(p.idFields, f.path)
		}
	}

	switch {
	case len(p.idFields) > 0:
	case p.ID != "":
		return fatalf("--id %s does not have a different value for each new record; the first response was %s", p.ID, taken[0].got)
	case p.counter.kind == noCounter:
		return fatalf("side effects cannot be observed, because the responses have no distinct IDs (%s): "+
			"set --count, --count-command or --id", taken[0].got)
	}
	return nil
}

// learnReplays learns how the server responds to a duplicate. taken holds two ordinary requests, and
// replays the response to a retry of each. It sets the fields of [conventions] that describe the
// Location header and such responses, and may narrow p.idFields.
func (p *prober) learnReplays(taken []sample, replays []response) {
	p.replayHasFields = len(replays[0].fields) > 0
	p.location = cmp.Or(taken[0].got.location(), replays[0].location())
	// Find the prefix that all Location headers share, by cutting back to a "/" or "=" until it fits.
	p.locationPrefix = p.location
	for _, other := range []string{taken[1].got.location(), replays[0].location(), replays[1].location()} {
		for other != "" && !strings.HasPrefix(other, p.locationPrefix) {
			p.locationPrefix = p.locationPrefix[:strings.LastIndexAny(p.locationPrefix[:len(p.locationPrefix)-1], "/=")+1]
		}
	}

	// kept reports whether the field at path in each retry refers to the ID at idField.
	kept := func(path, idField string) bool {
		for i, replay := range replays {
			id, _ := valueAt(taken[i].got.fields, idField)
			if value, ok := valueAt(replay.fields, path); !ok || !refersTo(value, id) {
				return false
			}
		}
		return true
	}

	// A field that changes in a retry does not identify the record. Drop such fields from p.idFields,
	// but only if other ID fields remain and side effects are counted. Without a counter, the changed
	// field may be the only sign that the retry was executed again.
	stable := slices.DeleteFunc(slices.Clone(p.idFields), func(path string) bool { return !kept(path, path) })
	if len(stable) > 0 && p.counter.kind != noCounter {
		p.idFields = stable
	}
	// An ordinary replay, a server error and a response that --success covers need no special rule.
	if first := replays[0]; first.ok() && len(stable) > 0 || first.status >= 500 || p.success.match(first) {
		return
	}

	// The server has another form for duplicates, such as a 409. Find its field with the record's ID.
	for _, f := range replays[0].fields {
		if i := slices.IndexFunc(p.idFields, func(id string) bool { return kept(f.path, id) }); i >= 0 {
			p.duplicate.status, p.duplicate.field, p.duplicate.idField = replays[0].status, f.path, p.idFields[i]
			return
		}
	}
}

// summary returns the report's "baseline" line: the status and latency of an ordinary request,
// where its record ID is, and how it changes the side effect counter. It lets the user see whether
// the checker detected these correctly.
func (p *prober) summary() string {
	parts := []string{fmt.Sprintf("%d in %v", p.sample.status, round(p.latency))}
	parts = append(parts, "records identified by "+cmp.Or(strings.Join(p.idFields, " and "), "no field"))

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
