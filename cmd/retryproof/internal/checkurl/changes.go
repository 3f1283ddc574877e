package checkurl

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/retryproof/retryproof/patterns/check"
)

// This file has the experiments that send different requests with one key, or one request with
// different keys. Each first sends the changed request as a control, because a rejection proves
// nothing about keys if that request is invalid anyway.

// maxVariants is the maximum number of request fields that are changed, one at a time, to test
// whether the server detects an idempotency key that is reused for a different request.
const maxVariants = 40

// variant is a way to change one part of the request, such as one body field, to test how the
// server treats a different request with the same idempotency key.
type variant struct {
	name     string
	apply    func(*trial, request) request
	field    field
	unique   bool // the variant gives the {unique} placeholder a new value
	prepared bool // the variant gives the {prepared} placeholder a new value

	// outsideBody reports that the change is in the URL or a header, by which a server may scope its keys.
	outsideBody bool
}

// variants returns the changes used to test a reused idempotency key: one for each body field and
// query parameter, one for {prepared}, and one that replaces the body with --other-body. It skips
// the fields named by --ignore-field and the one that holds the key.
func (r *recipe) variants() []variant {
	var all []variant
	if r.OtherBody != "" {
		all = append(all, variant{name: "--other-body", apply: func(_ *trial, req request) request {
			req.body = r.OtherBody
			return req
		}})
	}

	body := bodyFields(r.Body, r.Headers["Content-Type"])
	fields := slices.Concat(body, queryFields(r.URL))
	if v, ok := r.preparedVariant(fields); ok {
		all = append(all, v)
	}

	path, _, _ := strings.Cut(r.URL, "?")
	for i, f := range fields {
		v := variant{name: f.path, field: f, outsideBody: i >= len(body), unique: strings.Contains(f.value, uniqueMark)}
		// A new {unique} value would also change a path that contains it, and so address another
		// resource.
		if r.ignores(f) || f.null() || strings.Contains(f.value, keyMark) ||
			v.unique && strings.Contains(path, uniqueMark) {
			continue
		}

		if hasPrepared(f.value) {
			continue // preparedVariant changes it
		}

		v.apply = func(t *trial, req request) request {
			switch {
			case v.unique:
				req.unique = uuid.NewString()
			case v.outsideBody:
				req.url = f.set(req.url, f.changed())
			default:
				req.body = f.set(req.body, f.changed())
			}
			return req
		}
		all = append(all, v)
	}

	return all
}

// preparedVariant returns the change that prepares a second cart, wherever the request names its cart.
// fields are those of the body and the query. It returns false without --prepare, or if --ignore-field
// names the field that holds {prepared}.
func (r *recipe) preparedVariant(fields []field) (variant, bool) {
	if r.Prepare == "" {
		return variant{}, false
	}

	v := variant{name: preparedMark, prepared: true, outsideBody: hasPrepared(r.URL)}
	for _, value := range r.Headers { // order: independent
		v.outsideBody = v.outsideBody || hasPrepared(value)
	}

	if i := slices.IndexFunc(fields, func(f field) bool { return hasPrepared(f.value) }); i >= 0 {
		if r.ignores(fields[i]) {
			return variant{}, false
		}
		v.name, v.field = fields[i].path, fields[i]
	}

	v.apply = func(t *trial, req request) request {
		second := request{unique: uuid.NewString()}
		req.prepared = t.prepare(second.unique)
		t.watch(second) // a counter may select the records of one cart
		return req
	}
	return v, true
}

// valid reports whether the server accepts a request with the change v and a new idempotency key.
// That request may have a side effect, so the caller must restart the count with t.reset.
func (t *trial) valid(v variant) bool {
	if v.unique || v.prepared {
		return true
	}
	return t.attempt(v.apply(t, t.request()), "a request with a changed "+v.name).accepted()
}

// otherBody tests that the server notices an idempotency key that is reused for a different request.
// It changes one field at a time, and fails if such a request gets the first request's success.
func otherBody(t *trial) {
	variants := t.variants()
	if len(variants) > maxVariants {
		what := fmt.Sprintf("only %d of the request's %d fields were tested with a changed value", maxVariants, len(variants))
		t.omit(what, "--other-body")
		variants = variants[:maxVariants]
	}

	// First send each change with a new key. If that is rejected, a rejection with a reused key
	// proves nothing.
	valid := make([]bool, len(variants))
	for i, v := range variants {
		valid[i] = t.valid(v)
	}
	t.reset()

	var ignored []string   // the changes that the server did not notice
	var shapes []string    // their fields, in the form that --ignore-field takes
	var invalid []string   // the changes that it rejects even with a new key
	var detected []variant // the changes that it rejects only with a reused key
	var example response   // the response to one of the ignored changes
	for i, v := range variants {
		switch got, unnoticed := reuseKey(t, v); {
		case unnoticed:
			ignored = append(ignored, v.name)
			example = got
			if v.field.shape != "" && !slices.Contains(shapes, v.field.shape) {
				shapes = append(shapes, v.field.shape)
			}
		case !got.accepted() && valid[i]:
			detected = append(detected, v)
		case !got.accepted():
			invalid = append(invalid, v.name)
		}
	}

	if len(invalid) > 0 {
		what := "key reuse could not be tested for these fields, because the server rejected their changed values " +
			"even with a new key: " + strings.Join(invalid, ", ")
		t.omit(what, "--other-body")
	}
	if len(ignored) > 0 {
		observed := fmt.Sprintf("a request with a reused key and a changed %s returned the first request's success: %s",
			strings.Join(ignored, " or "), example)
		stop(&finding{severity: check.Error, observed: observed, flag: ignoreFlag(shapes)})
	}
	if len(detected) > 0 && t.overlaps() {
		reuseKeyConcurrently(t, detected[0]) // any detected change will do
	}
}

// reuseKey sends a request, then sends it again with the change v and the same idempotency key, and
// returns the second response. If the server rejects the changed request, a retry of the original
// must still return its result. unnoticed is true if the server reported success without executing
// the changed request.
func reuseKey(t *trial, v variant) (got response, unnoticed bool) {
	when := "a request with a reused key and a changed " + v.name
	r := t.request()
	first := t.create(r)
	t.verify("an ordinary request")

	got = t.attempt(v.apply(t, r), when)
	if !got.accepted() {
		if got.outcome == failed {
			t.warn("the client retries a request that can never succeed", "%s returned %s", when, got)
		}

		// The rejection must leave the original's key and result intact.
		t.replay(r, first, "a retry of the original request after "+when)
		t.verify(when)
		return got, false
	}

	switch executed := t.executed(first, got); {
	case !executed && t.Method == http.MethodPut && !slices.Equal(first.body, got.body):
		t.note("a PUT with a reused key and changed content updates the record")
	case !executed:
		return got, true
	case v.outsideBody:
		t.note("a request with a reused key is executed again if %s differs in its URL or headers", v.name)
	case v.unique && ignoresKey(t, r, first):
		t.warn(paidTwice, "%s was executed as a second request "+
			"(if the changed field is the idempotency key, put the {key} placeholder in it)", when)
	default:
		t.fail(paidTwice, "%s was executed as a second request: %s", when, got)
	}

	t.reset()
	return got, false
}

// ignoresKey resends the finished request r with a new idempotency key, and reports whether it
// succeeds with no sign of a second record. If so, the server may deduplicate not by the key but by
// the request field that holds the {unique} placeholder, such as an order number.
func ignoresKey(t *trial, r request, first response) bool {
	var got response
	err := catch(func() { got = t.attempt(r.withNewKey(), "the same body with a new key") })
	same, known := sameRecord(first, got)
	return err == nil && got.ok() && (same || !known)
}

// reuseKeyConcurrently sends two different requests with one idempotency key at the same time. It
// catches a server that detects a reused key only after the first request has finished.
func reuseKeyConcurrently(t *trial, v variant) {
	for range 3 { // a busy server may not overlap them every time
		r := t.request()
		both := t.together(r, v.apply(t, r))
		if a, b := both[0], both[1]; a.accepted() && b.accepted() {
			t.fail(notExecuted,
				"two simultaneous requests with the same key but different values of %s both succeeded: %s and %s",
				v.name, a, b)
		}
	}

	t.reset()
}

// overlap sends a request at the same time as a copy modified by change, and verifies that they
// create different records if both are accepted. It catches a server that stores results correctly
// but wrongly merges concurrent requests, for example because their bodies are equal. If counted is
// set, it also verifies that there were two side effects.
func overlap(t *trial, change func(request) request, counted bool, what string) {
	when := what + ", sent while the first request was running"

	for i := 0; i < 2 && t.overlaps(); i++ { // a busy server may not overlap them every time
		t.reset()
		r := t.request()
		both := t.together(r, change(r))

		a, b := both[0], both[1]
		if !a.accepted() || !b.accepted() {
			continue
		}
		if same, _ := sameRecord(a, b); same {
			t.fail("", "%s, returned the same record as the first request: %s", when, b)
		}

		if counted {
			// Both requests have the same {unique} value, so both side effects count as those of r.
			t.expect(r)
			t.expect(r)
			t.verify(when)
		}
	}

	t.reset()
}

// newKey tests that the same body with a new idempotency key is executed as a separate request. If it
// is not, the result depends on whether the server treats a request field as a unique business ID,
// such as an order number.
func newKey(t *trial) {
	const when = "the same body with a new key"

	r := t.request()
	first := t.create(r)
	got := t.attempt(r.withNewKey(), when)
	if same, _ := sameRecord(first, got); got.accepted() && !same {
		t.expect(r)

		// Retry the original. A server that stores responses by request body, instead of by key, would
		// now return the second request's response.
		t.replay(r, first, "a retry of the original request after "+when)
		t.verify(when)
		const counted = true // both requests must have a side effect
		overlap(t, request.withNewKey, counted, when)
		return
	}

	business := hasBusinessKey(t, r)
	t.reset()

	switch {
	case business && got.accepted():
		t.warn("", "%s returned the first request's record; "+
			"the server appears to deduplicate by the request field that holds the {unique} placeholder", when)
	case business:
		t.note("%s is rejected, because the server does not allow duplicate values "+
			"in the request field that holds the {unique} placeholder", when)
	case got.accepted():
		t.fail("", "%s returned the first request's record: %s (if that is intended, use --skip new-key)", when, got)
	default:
		t.warn("the customer cannot place the same order twice", "%s returned %s", when, got)
	}

	t.reset()
}

// hasBusinessKey reports whether the server treats the field that holds the {unique} placeholder as
// a unique business ID, like an invoice number. It does if it rejects a different request that has
// a new idempotency key but the same value in that field as r.
func hasBusinessKey(t *trial, r request) bool {
	for _, v := range t.variants() {
		if !v.unique && t.contains(uniqueMark) && t.valid(v) {
			return !t.attempt(v.apply(t, r).withNewKey(), "a different order").accepted()
		}
	}
	return false
}

// invalidBodies returns up to two invalid versions of the request body: one cut in half, which a
// parser rejects, and one with a number set to -1, which only validation rejects.
func (p *prober) invalidBodies() []string {
	var bodies []string
	if !strings.Contains(p.Body, keyMark) { // the cut could remove the key
		bodies = append(bodies, p.Body[:len(p.Body)/2])
	}

	for _, f := range bodyFields(p.Body, p.Headers["Content-Type"]) {
		if decimal.MatchString(f.value) && !hasPrepared(f.value) {
			return append(bodies, f.set(p.Body, "-1"))
		}
	}

	return bodies
}

// corrected tests that a rejected request does not use up its idempotency key. It sends an invalid
// body twice, which must be rejected both times, and then the valid body with the same key.
func corrected(t *trial) {
	const when = "a corrected request with the key of an invalid one"

	tested := false
	for _, body := range t.invalidBodies() {
		r := t.request()
		invalid := r
		invalid.body = body

		first := t.attempt(invalid, "an invalid request")
		if first.outcome != rejected {
			t.reset()
			continue
		}
		tested = true

		got := t.attempt(invalid, "an invalid request")
		if got.accepted() || got.status < 300 && first.status >= 400 {
			t.fail(notExecuted, "the retry of an invalid request returned %s, but its first attempt returned %s", got, first)
		}

		got = t.attempt(r, when)
		if !got.accepted() {
			t.warn("", "%s returned %s", when, got)
			t.reset() // the server may record rejected requests
			continue
		}

		t.expect(r)
		t.replay(r, got, "the retry of "+when)
		t.verify("an invalid request and its correction")
	}

	if !tested {
		t.omit("the server rejected none of the deliberately invalid bodies, "+
			"so resending a corrected request with the same key could not be tested", "")
	}
}
