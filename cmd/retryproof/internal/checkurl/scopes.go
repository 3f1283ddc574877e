package checkurl

import (
	"context"
	"fmt"
	"slices"
)

// This file has the experiments that use one key as another caller or on another URL.

// control sends a changed request with a new key, which must succeed. It reports whether the
// counter includes such requests, since a list may show only one caller's records.
func (t *trial) control(ctx context.Context, change func(request) request, flag string) (counted bool, err error) {
	got, err := t.attempt(ctx, change(t.request()), "a request with "+flag)
	if err != nil {
		return false, err
	}
	if !got.accepted() {
		return false, fmt.Errorf("an ordinary request with %s returned %s: correct that flag", flag, got)
	}

	if _, counted, err = t.excess(ctx); err != nil {
		return false, err
	}

	return counted, t.reset(ctx)
}

// scope is a way to send a request that must not share its key with the original.
type scope struct {
	change     func(request) request
	flag, when string
	stranger   bool // the sender may not see the original's record
}

// separate verifies that a request with a used key from another scope does not receive the first
// one's result. It may be executed or rejected.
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

	switch same, known := t.sameRecord(ctx, first, got); {
	case !got.accepted():
		t.note("%s is rejected with %d", when, got.status)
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
		return fmt.Errorf("neither the counter nor the response shows whether %s was executed: "+
			"set --id, or use a counter that includes it", when)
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

// checkDisclosure verifies that a rejection does not reveal the record of the key's owner. The
// {unique} value alone proves nothing, because the rejected request contains it too.
func (t *trial) checkDisclosure(r request, first, got response, when string) error {
	const impact = "anyone who learns a key can read another customer's order"

	isID := func(f field) bool { return f.identifier() && f.value == first.id }
	switch {
	case first.id == "" || !slices.ContainsFunc(got.fields, isID) && !locates(got, first):
	case got.mentions(r.unique):
		return violation(impact, "%s was rejected with the first request's record: %s", when, got)
	default:
		t.warn("anyone who learns a key can learn the ID of another customer's order",
			"%s was rejected with the ID of the first request's record: %s", when, got)
	}

	return nil
}

func otherCaller(ctx context.Context, t *trial) error {
	return scope{
		change:   func(r request) request { return r.withHeaders(t.OtherCaller) },
		flag:     "--other-caller",
		when:     "a used key from another caller",
		stranger: true,
	}.separate(ctx, t)
}

func otherURL(ctx context.Context, t *trial) error {
	change := func(r request) request {
		r.url = t.OtherURL
		return r
	}
	return scope{change: change, flag: "--other-url", when: "a used key on another URL"}.separate(ctx, t)
}

// credentials returns the names of the headers that authenticate the request, with empty values.
func (r *recipe) credentials() map[string]string {
	found := map[string]string{}
	for name, value := range r.Headers { // order: independent
		if isCredential(name, value) {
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
