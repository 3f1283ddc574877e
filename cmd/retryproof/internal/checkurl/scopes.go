package checkurl

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
)

// This file has the experiments that use one key as another caller or on another URL.

// control verifies that the server accepts a request modified by change, such as one with another
// caller's credentials, when it has a new idempotency key. counted reports whether --count or
// --count-command saw its side effect; they may cover only one caller's records.
func (t *trial) control(change func(request) request, flag string) (counted bool) {
	switch got := t.attempt(change(t.request()), "a request with "+flag); {
	case got.accepted():
	case t.Prepare != "" && flag == otherCallerFlag && got.status/100 == 4:
		// The prepared cart belongs to the first caller. A replay for the second is still a defect.
		t.omit(fmt.Sprintf("the second caller's own request, because one for the prepared ID returned %s", got), "")
	default:
		stop(fmt.Errorf("an ordinary request with %s returned %s: correct that flag's value", flag, got))
	}

	_, counted = t.excess()
	t.reset()
	return counted
}

// separate sends a request, then uses change to reuse its idempotency key as another caller or on
// another URL, and verifies that the second request does not receive the first one's result. The
// server may execute or reject it. stranger is set for another caller, who must not see the record
// that the original request created.
func separate(t *trial, change func(request) request, flag, when string, stranger bool) {
	counted := t.control(change, flag)
	r := t.request()
	first := t.create(r)
	got := t.attempt(change(r), when)

	switch same, known := sameRecord(first, got); {
	case !got.accepted():
		t.note("%s is rejected with status %d", when, got.status)
		if stranger {
			t.checkDisclosure(r, first, got, when)
		}
	case same:
		t.fail("", "%s returned the first request's record: %s", when, got)
	case counted:
		t.expect(r)
	case !known:
		stop(fmt.Errorf("cannot tell whether %s was executed or got a replay of the first request's response: "+
			"set --id to the location of the created record's ID in the response, "+
			"or use a --count URL or --count-command that also counts the records that this request creates", when))
	}

	// The second request must not have replaced the first one's stored result.
	t.replay(r, first, "a retry of the original after "+when)
	if got.accepted() { // the second request must have a stored result of its own
		t.replay(change(r), got, "the retry of "+when)
	}
	if counted {
		t.verify(when)
	}

	overlap(t, change, counted, when)
}

// checkDisclosure verifies that got, the rejection sent to another or an anonymous caller who
// reused r's idempotency key, does not reveal the record that r created. It looks for the record's
// ID; an echo of the {unique} value alone proves nothing, because the rejected request contains
// that too.
func (t *trial) checkDisclosure(r request, first, got response, when string) {
	const impact = "anyone who learns a key can read another customer's order"

	// A field that repeats the HTTP status or the prepared ID may equal a record's ID by chance.
	reveals := func(f field) bool {
		return f.value != strconv.Itoa(got.status) && !r.echoesPrepared(f.value) &&
			slices.ContainsFunc(slices.Collect(maps.Values(first.id)), func(id string) bool { return refersTo(f.value, id) })
	}
	switch {
	case !slices.ContainsFunc(got.fields, reveals):
	case got.mentions(r.unique):
		t.fail(impact, "%s was rejected, but the response reveals the first request's record: %s", when, got)
	default:
		t.warn("anyone who learns a key can learn the ID of another customer's order",
			"%s was rejected, but the response reveals the ID of the first request's record: %s", when, got)
	}
}

const otherCallerFlag = "--other-caller"

func otherCaller(t *trial) {
	change := func(r request) request { return r.withHeaders(t.OtherCaller) }
	separate(t, change, otherCallerFlag, "another caller's request with the same key", true)
}

func otherURL(t *trial) {
	change := func(r request) request {
		r.url = t.OtherURL
		return r
	}
	separate(t, change, "--other-url", "a request to another URL with the same key", false)
}

// credentials returns the request's credential headers with empty values, which makes
// request.withHeaders remove them. They are Authorization, Cookie and the headers that --other-caller
// or --same-caller replaces.
func (r *recipe) credentials() headers {
	found := headers{}
	for name := range r.OtherCaller.with(r.SameCaller).with(headers{"Authorization": "", "Cookie": ""}) { // order: independent
		if r.Headers[name] != "" {
			found[name] = ""
		}
	}
	return found
}

// anonymous tests that a retry without credentials neither gets the stored response nor reveals the
// record, and that its rejection is not stored. It does not apply if the endpoint accepts requests
// without credentials.
func anonymous(t *trial) {
	const when = "a retry without credentials"

	signedOut := t.request()
	if t.attempt(signedOut.withHeaders(t.credentials()), "a request without credentials").accepted() {
		t.note("the endpoint does not require credentials")
		t.reset()
		return
	}

	r := t.request()
	first := t.create(r)
	got := t.attempt(r.withHeaders(t.credentials()), when)
	if got.accepted() {
		t.fail("", "%s returned %s", when, got)
	}

	t.checkDisclosure(r, first, got, when)
	t.replay(r, first, "a retry of the original after "+when)
	t.verify(when)

	// A client keeps its key while the user signs in again.
	const signedIn = "a request with credentials, whose key was first sent without them,"
	got = t.attempt(signedOut, signedIn)
	if !got.accepted() {
		t.warn("a customer whose session has expired cannot submit the order after signing in",
			"%s returned %s", signedIn, got)
		t.reset()
		return
	}
	t.expect(signedOut)
	t.verify("a retry after signing in")
}
