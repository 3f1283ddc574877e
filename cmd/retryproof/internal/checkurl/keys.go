package checkurl

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"strings"

	"github.com/google/uuid"
)

// This file has the experiments with missing, similar and ambiguous keys.

var (
	jsonKey = regexp.MustCompile(`,\s*"[^"]*"\s*:\s*"[^"]*\{key\}[^"]*"|"[^"]*"\s*:\s*"[^"]*\{key\}[^"]*"\s*,?`)
	formKey = regexp.MustCompile(`[\w.%\[\]-]+=[\w-]*\{key\}[\w-]*&?`)
)

// withoutKey returns r without the header, JSON member or parameter that holds the idempotency key.
// Anywhere else, such as in the URL path, the key is replaced with an empty string.
func (r request) withoutKey() request {
	remove := map[string]string{}
	for name := range r.header { // order: independent
		if strings.Contains(r.header.Get(name), keyMark) {
			remove[name] = ""
		}
	}

	r.url = formKey.ReplaceAllString(r.url, "")
	r.body = formKey.ReplaceAllString(jsonKey.ReplaceAllString(r.body, ""), "")
	return r.withHeaders(remove).withKey("")
}

// collide sends two different requests, a and b, whose idempotency keys a server might confuse.
// accepted reports whether the server accepted a. If it then did not execute b, collision describes
// its response to b; otherwise collision is empty.
func collide(
	ctx context.Context, t *trial, a, b request, when string,
) (accepted bool, collision string, err error) {
	first, err := t.attempt(ctx, a, when)
	if err != nil || !first.accepted() {
		return false, "", err
	}

	t.expect(a)
	if err := t.checkNew(a, first, when); err != nil {
		return true, "", err
	}

	got, err := t.attempt(ctx, b, when)
	if err != nil {
		return true, "", err
	}
	if got.outcome == failed && got.status != http.StatusInternalServerError {
		return true, "", fmt.Errorf("%s returned %s", when, got)
	}

	same, _ := sameRecord(first, got)
	if !got.accepted() || same || t.checkOwner(b, got, when) != nil {
		return true, fmt.Sprintf("the second of %s returned %s", when, got), nil //nolint:nilerr // a finding
	}

	t.expect(b)
	return true, "", t.verify(ctx, when)
}

func keyMissing(ctx context.Context, t *trial) error {
	accepted, collision, err := collide(ctx, t, t.request().withoutKey(), t.request().withoutKey(),
		"two requests without a key")
	if err == nil && collision == "" {
		if accepted {
			t.warn("", "a request without an idempotency key was accepted")
		}
		_, collision, err = collide(ctx, t, t.request().withKey(""), t.request().withKey(""),
			"two requests with an empty key")
	}

	if collision != "" {
		return violation("different orders without an idempotency key are treated as one", "%s", collision)
	}

	return err
}

func keyLong(ctx context.Context, t *trial) error {
	// The lengths straddle common column sizes. The shortest is a valid UUID.
	for _, length := range []int{36, 64, 128, 255, 300, 1100} {
		when := fmt.Sprintf("two requests whose %d-character keys differ in the last character", length)
		prefix := (uuid.NewString() + strings.Repeat("a", length))[:length-1]
		a, b := t.request().withKey(prefix+"1"), t.request().withKey(prefix+"2")

		accepted, collision, err := collide(ctx, t, a, b, when)
		if collision != "" {
			return violation("", "%s", collision)
		}
		if err != nil {
			return err
		}
		if !accepted {
			return t.reset(ctx)
		}

		// A key that is truncated on write but not on lookup is never found again.
		if err := retryOnce(ctx, t, t.request().withKey("b"+prefix[1:]+"3"), length); err != nil {
			return err
		}
	}

	return nil
}

func retryOnce(ctx context.Context, t *trial, r request, keyLength int) error {
	when := fmt.Sprintf("a retry with a %d-character key", keyLength)
	first, err := t.create(ctx, r)
	if err != nil {
		return err
	}
	if err := t.replay(ctx, r, first, when); err != nil {
		return err
	}
	return t.verify(ctx, when)
}

func keyCase(ctx context.Context, t *trial) error {
	// Not a UUID, since those are equal in either case.
	key := "key" + strings.ReplaceAll(uuid.NewString(), "-", "")[:24]
	a, b := t.request().withKey(key), t.request().withKey(strings.ToUpper(key))

	got, err := t.attempt(ctx, t.request().withKey("X"+b.key[1:]), "a request with an uppercase key")
	if err != nil || !got.accepted() {
		return err
	}
	if err := t.reset(ctx); err != nil {
		return err
	}

	_, collision, err := collide(ctx, t, a, b, "two requests whose keys differ only in case")
	if collision != "" {
		t.warn("", "%s", collision)
		return t.reset(ctx)
	}

	return err
}

func keyQuoted(ctx context.Context, t *trial) error {
	const when = "a retry with the quotes removed from its key"

	r := t.request()
	bare := strings.Trim(t.Headers[t.KeyHeader], `"`)
	first, err := t.attempt(ctx, r.withHeaders(map[string]string{t.KeyHeader: `"` + bare + `"`}), "a quoted key")
	if err != nil || !first.accepted() {
		return err // accepting only one form is safe
	}

	t.expect(r)
	if err := t.verify(ctx, "a quoted key"); err != nil {
		return err
	}

	got, err := t.attempt(ctx, r.withHeaders(map[string]string{t.KeyHeader: bare}), when)
	if err != nil || !got.accepted() {
		return err
	}

	executed, err := t.executed(ctx, first, got)
	if err != nil || !executed {
		return err
	}

	t.warn("", "%s was executed as a second request", when)
	return t.reset(ctx)
}

func keyDoubled(ctx context.Context, t *trial) error {
	r := t.request()
	r.header.Add(t.KeyHeader, strings.ReplaceAll(t.Headers[t.KeyHeader], keyMark, uuid.NewString()))

	got, err := t.attempt(ctx, r, "a request with two key headers")
	if err == nil && got.accepted() {
		t.expect(r)
		t.warn("", "a request with two idempotency key headers was accepted with status %d", got.status)
	}

	return err
}
