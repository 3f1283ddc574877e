package checkurl

import (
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
	remove := headers{}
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
func collide(t *trial, a, b request, when string) (accepted bool, collision string) {
	first := t.attempt(a, when)
	if !first.accepted() {
		return false, ""
	}
	t.expect(a)
	t.checkNew(a, first, when)

	got := t.attempt(b, when)
	if got.outcome == failed && got.status != http.StatusInternalServerError {
		stop(fmt.Errorf("%s returned %s", when, got))
	}

	same, _ := sameRecord(first, got)
	if !got.accepted() || same || t.checkOwner(b, got, when) != nil {
		return true, fmt.Sprintf("the second of %s returned %s", when, got)
	}

	t.expect(b)
	t.verify(when)
	return true, ""
}

// keyMissing tests that two different requests without an idempotency key, or with an empty one, are
// not treated as duplicates. It warns if the server accepts a request without a key at all.
func keyMissing(t *trial) {
	accepted, collision := collide(t, t.request().withoutKey(), t.request().withoutKey(), "two requests without a key")
	if collision == "" {
		if accepted {
			t.warn("", "a request without an idempotency key was accepted")
		}
		_, collision = collide(t, t.request().withKey(""), t.request().withKey(""), "two requests with an empty key")
	}

	if collision != "" {
		t.fail("different orders without an idempotency key are treated as one", "%s", collision)
	}
}

// keyLong tests that the server does not truncate idempotency keys. It sends pairs of longer and
// longer keys that differ only in the last character, until the server rejects a length.
func keyLong(t *trial) {
	// The lengths straddle common column sizes. The shortest is a valid UUID.
	for _, length := range []int{36, 64, 128, 255, 300, 1100} {
		when := fmt.Sprintf("two requests whose %d-character keys differ in the last character", length)
		prefix := (uuid.NewString() + strings.Repeat("a", length))[:length-1]
		a, b := t.request().withKey(prefix+"1"), t.request().withKey(prefix+"2")

		accepted, collision := collide(t, a, b, when)
		if collision != "" {
			t.fail("", "%s", collision)
		}
		if !accepted {
			t.reset()
			return
		}

		// A key that is truncated on write but not on lookup is never found again.
		when = fmt.Sprintf("a retry with a %d-character key", length)
		r := t.request().withKey("b" + prefix[1:] + "3") // a third key of that length
		first := t.create(r)
		t.replay(r, first, when)
		t.verify(when)
	}
}

// keyCase warns if the server confuses two idempotency keys that differ only in case.
func keyCase(t *trial) {
	// Not a UUID, since those are equal in either case.
	key := "key" + strings.ReplaceAll(uuid.NewString(), "-", "")[:24]
	a, b := t.request().withKey(key), t.request().withKey(strings.ToUpper(key))

	// First send an unrelated uppercase key, which differs from b's in its first letter. If the server
	// rejects that key too, a rejection of b would prove nothing.
	if !t.attempt(t.request().withKey("X"+b.key[1:]), "a request with an uppercase key").accepted() {
		return
	}
	t.reset()

	if _, collision := collide(t, a, b, "two requests whose keys differ only in case"); collision != "" {
		t.warn("", "%s", collision)
		t.reset()
	}
}

// keyQuoted warns if the server accepts an idempotency key both with and without quotes, but executes
// the two forms as separate requests.
func keyQuoted(t *trial) {
	const when = "a retry with the quotes removed from its key"

	r := t.request()
	bare := strings.Trim(t.Headers[t.KeyHeader], `"`)
	first := t.attempt(r.withHeaders(headers{t.KeyHeader: `"` + bare + `"`}), "a quoted key")
	if !first.accepted() {
		return // accepting only one form is safe
	}
	t.expect(r)
	t.verify("a quoted key")

	got := t.attempt(r.withHeaders(headers{t.KeyHeader: bare}), when)
	if got.accepted() && t.executed(first, got) {
		t.warn("", "%s was executed as a second request", when)
		t.reset()
	}
}

// keyDoubled warns if the server accepts a request with two different idempotency key headers.
func keyDoubled(t *trial) {
	r := t.request()
	r.header.Add(t.KeyHeader, strings.ReplaceAll(t.Headers[t.KeyHeader], keyMark, uuid.NewString()))

	if got := t.attempt(r, "a request with two key headers"); got.accepted() {
		t.expect(r)
		t.warn("", "a request with two idempotency key headers was accepted with status %d", got.status)
	}
}
