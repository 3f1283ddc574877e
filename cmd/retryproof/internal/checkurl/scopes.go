package checkurl

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
)

// This file has the experiments that use one key as another caller or on another URL.

// control verifies that the server accepts a request modified by change, such as one with another
// caller's credentials, when it has a new idempotency key. counted reports whether --count or
// --count-command saw its side effect; they may cover only one caller's records.
func (t *trial) control(ctx context.Context, change func(request) request, flag string) (counted bool, err error) {
	got, err := t.attempt(ctx, change(t.request()), "a request with "+flag)
	if err != nil {
		return false, err
	}
	if !got.accepted() {
		return false, fmt.Errorf("an ordinary request with %s returned %s: correct that flag's value", flag, got)
	}

	if _, counted, err = t.excess(ctx); err != nil {
		return false, err
	}

	return counted, t.reset(ctx)
}

// scope describes a way to resend a request as another caller or to another URL. The server must
// not treat that request as a retry, even though it has the same idempotency key.
type scope struct {
	change     func(request) request
	flag, when string
	// stranger is set if the idempotency key is reused by a different caller, who must not see the
	// record that the original request created.
	stranger bool
}

// separate sends a request, then reuses its idempotency key as another caller or on another URL,
// and verifies that the second request does not receive the first one's result. The server may
// execute or reject it.
func (s scope) separate(ctx context.Context, t *trial) error {
	change, when := s.change, s.when
	counted, err := t.control(ctx, change, s.flag)
	if err != nil {
		return err
	}

	r := t.request()
	first, err := t.create(ctx, r)
	if err != nil {
		return err
	}

	got, err := t.attempt(ctx, change(r), when)
	if err != nil {
		return err
	}

	switch same, known := sameRecord(first, got); {
	case !got.accepted():
		t.note("%s is rejected with status %d", when, got.status)
		if s.stranger {
			if err := t.checkDisclosure(r, first, got, when); err != nil {
				return err
			}
		}
	case same:
		return violation("", "%s returned the first request's record: %s", when, got)
	case counted:
		t.expect(r)
	case !known:
		return fmt.Errorf("cannot tell whether %s was executed or got a replay of the first request's response: "+
			"set --id to the location of the created record's ID in the response, "+
			"or use a --count URL or --count-command that also counts the records that this request creates", when)
	}

	// The second scope must not have replaced the first one's stored result.
	if err := t.replay(ctx, r, first, "a retry of the original after "+when); err != nil {
		return err
	}
	if got.accepted() { // and must have stored its own
		if err := t.replay(ctx, change(r), got, "the retry of "+when); err != nil {
			return err
		}
	}
	if counted {
		if err := t.verify(ctx, when); err != nil {
			return err
		}
	}

	return overlap(ctx, t, change, counted, when)
}

// checkDisclosure verifies that got, the rejection sent to another or an anonymous caller who
// reused r's idempotency key, does not reveal the record that r created. It looks for the record's
// ID; an echo of the {unique} value alone proves nothing, because the rejected request contains
// that too.
func (t *trial) checkDisclosure(r request, first, got response, when string) error {
	const impact = "anyone who learns a key can read another customer's order"

	reveals := func(f field) bool {
		return f.value != strconv.Itoa(got.status) &&
			slices.ContainsFunc(slices.Collect(maps.Values(first.id)), func(id string) bool { return refersTo(f.value, id) })
	}
	switch {
	case !slices.ContainsFunc(got.fields, reveals):
	case got.mentions(r.unique):
		return violation(impact, "%s was rejected, but the response reveals the first request's record: %s", when, got)
	default:
		t.warn("anyone who learns a key can learn the ID of another customer's order",
			"%s was rejected, but the response reveals the ID of the first request's record: %s", when, got)
	}

	return nil
}

func otherCaller(ctx context.Context, t *trial) error {
	return scope{
		change:   func(r request) request { return r.withHeaders(t.OtherCaller) },
		flag:     "--other-caller",
		when:     "another caller's request with the same key",
		stranger: true,
	}.separate(ctx, t)
}

func otherURL(ctx context.Context, t *trial) error {
	change := func(r request) request {
		r.url = t.OtherURL
		return r
	}
	return scope{change: change, flag: "--other-url", when: "a request to another URL with the same key"}.separate(ctx, t)
}

// credentials returns the headers that remove the request's credentials: those that HTTP defines, and
// those that the user replaces for another caller or session.
func (r *recipe) credentials() headers {
	found := headers{}
	for name := range r.OtherCaller.with(r.SameCaller).with(headers{"Authorization": "", "Cookie": ""}) { // order: independent
		if r.Headers[name] != "" {
			found[name] = ""
		}
	}
	return found
}

func anonymous(ctx context.Context, t *trial) error {
	const when = "a retry without credentials"

	got, err := t.attempt(ctx, t.request().withHeaders(t.credentials()), "a request without credentials")
	if err != nil {
		return err
	}
	if got.accepted() {
		t.note("the endpoint does not require credentials")
		return t.reset(ctx)
	}

	r := t.request()
	first, err := t.create(ctx, r)
	if err != nil {
		return err
	}
	if got, err = t.attempt(ctx, r.withHeaders(t.credentials()), when); err != nil {
		return err
	}
	if got.accepted() {
		return violation("", "%s returned %s", when, got)
	}
	if err := t.checkDisclosure(r, first, got, when); err != nil {
		return err
	}

	return t.verify(ctx, when)
}
