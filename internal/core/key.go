package core

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"regexp"
	"strconv"
	"strings"
)

// MaxKeyBytes is the longest idempotency key that is accepted.
const MaxKeyBytes = 255

// Size limits of a scope. Together with the key they fit a PostgreSQL index entry (about 2,700 bytes).
const (
	MaxEndpointBytes = 1536
	MaxCallerBytes   = 512
)

// Key is an idempotency key, which a client chooses before its first attempt and sends with every
// retry. Use [ParseKey] or [KeyFromHeader] for untrusted input.
//
// A key printed with fmt or slog shows a short digest only, since keys must not
// appear in logs; string(key) is the key itself.
type Key string

// String returns a digest that identifies the key in logs without showing it.
func (k Key) String() string {
	if k == "" {
		return "key:none"
	}
	sum := digest("log-key", string(k))
	return "key:" + string(sum[:8])
}

// GoString keeps %#v from printing the key.
func (k Key) GoString() string { return k.String() }

// Format keeps every other verb of fmt from printing the key: %d and %t of a
// string would. It writes what String returns.
func (k Key) Format(s fmt.State, _ rune) { _, _ = s.Write([]byte(k.String())) }

// LogValue keeps slog from printing the key.
func (k Key) LogValue() slog.Value { return slog.StringValue(k.String()) }

// ParseKey accepts 1 to [MaxKeyBytes] bytes of visible ASCII (0x21 to 0x7e). It rejects a key that
// contains an email address, because keys are stored and shown in support tools.
//
// The error is an [*Error] with Outcome NotDone and code [CodeKeyMissing] or
// [CodeKeyMalformed].
func ParseKey(s string) (Key, error) {
	if s == "" {
		return "", keyError(CodeKeyMissing, "the idempotency key is empty", "send a unique key per operation, for example a UUID")
	}
	if len(s) > MaxKeyBytes {
		return "", keyError(CodeKeyMalformed, "the idempotency key is longer than 255 bytes", "send a UUID or a hash")
	}
	if strings.ContainsFunc(s, func(r rune) bool { return r <= 0x20 || r >= 0x7f }) {
		return "", keyError(CodeKeyMalformed, "the idempotency key contains whitespace, a control character or a non-ASCII byte", "use letters, digits, '-' and '_'")
	}
	if strings.Contains(s, "@") && emailAddress.MatchString(s) {
		return "", keyError(CodeKeyMalformed, "the idempotency key contains what looks like an e-mail address", "keys are kept in tables and support tools: use a random id")
	}
	return Key(s), nil
}

// KeyFromHeader reads the key from the values of an Idempotency-Key header.
// The IETF draft (draft-ietf-httpapi-idempotency-key-header-07) makes the value
// a quoted Structured Fields string (RFC 8941 §3.3.3); most clients in use send
// it bare. Both forms are equivalent. Keys are case-sensitive, and surrounding whitespace is ignored.
//
// An absent or empty header is [CodeKeyMissing]. Multiple headers, parameters and invalid quoting
// are [CodeKeyMalformed]. So is a bare key with a comma, because a proxy may have joined two header
// lines (RFC 9110 §5.3).
func KeyFromHeader(values []string) (Key, error) {
	if len(values) == 0 {
		return "", keyError(CodeKeyMissing, "the Idempotency-Key header is missing", "send a unique key per operation and the same key on every retry")
	}
	if len(values) > 1 {
		return "", keyError(CodeKeyMalformed, "there is more than one Idempotency-Key header", "send exactly one")
	}
	v := strings.Trim(values[0], " \t")
	if len(v) > 2*MaxKeyBytes+2 { // too long even if it is quoted and every byte escaped
		return ParseKey(v)
	}
	if strings.HasPrefix(v, `"`) {
		if !quotedString.MatchString(v) {
			return "", keyError(CodeKeyMalformed, "the quoted Idempotency-Key is not a Structured Fields string", `send "key" or key, without parameters`)
		}
		v = unescape.Replace(v[1 : len(v)-1])
	} else if strings.Contains(v, ",") {
		return "", keyError(CodeKeyMalformed, "the Idempotency-Key is a list", "send exactly one key; quote it if it contains a comma")
	}
	return ParseKey(v)
}

// Header returns the key as a header value. It is quoted only if the bare form would be ambiguous.
func (k Key) Header() string {
	if strings.HasPrefix(string(k), `"`) || strings.Contains(string(k), ",") {
		return strconv.Quote(string(k)) // visible ASCII: only '"' and '\\' are escaped
	}
	return string(k)
}

// quotedString is exactly one string of RFC 8941, and unescape decodes what is between its quotes.
var (
	quotedString = regexp.MustCompile(`^"(?:[^"\\]|\\["\\])*"$`)
	unescape     = strings.NewReplacer(`\"`, `"`, `\\`, `\`)
)

// emailAddress finds something@domain.tld. It is a guard against an obvious mistake, not a
// validator of addresses: "order@42" and "v@1.2" pass.
var emailAddress = regexp.MustCompile(`[^@]@(?:[\w-]+\.)+[A-Za-z]{2}`)

func keyError(code Code, message, hint string) error {
	return &Error{Outcome: NotDone, Code: code, Message: message, Hint: hint}
}

// Scope identifies one request. Equal keys of different callers or endpoints are unrelated.
type Scope struct {
	// Endpoint names the action, including the path and query parameters that affect it.
	Endpoint string
	// Caller is the authenticated user or tenant. Never take it from unverified input.
	Caller string
	// Key is the client's key.
	Key Key
}

// MarshalJSON redacts the key, because slog's JSON handler uses it for nested scopes. To persist a
// scope, store its fields.
func (s Scope) MarshalJSON() ([]byte, error) {
	return json.Marshal(struct {
		Endpoint string `json:"endpoint"`
		Caller   string `json:"caller"`
		Key      string `json:"key"`
	}{s.Endpoint, s.Caller, s.Key.String()})
}

// UnmarshalJSON always fails, because MarshalJSON has redacted the key.
func (s *Scope) UnmarshalJSON([]byte) error {
	return keyError(CodeInvalid, "cannot decode a Scope, because its key is redacted in JSON", "store its fields separately")
}

// ID returns a digest of the scope's three fields.
func (s Scope) ID() ID {
	return DeriveScoped("scope", s)
}

// Valid returns an error for the first field that is missing, too long or not valid text. Caller
// may be empty. The code is [CodeInvalid] or, for the key, [CodeKeyMissing] or [CodeKeyMalformed].
func (s Scope) Valid() error {
	switch {
	case s.Endpoint == "":
		return &Error{Outcome: NotDone, Code: CodeInvalid, Message: "the scope has no endpoint"}
	case s.Key == "":
		return keyError(CodeKeyMissing, "the scope has no key", "")
	case len(s.Endpoint) > MaxEndpointBytes:
		return keyError(CodeInvalid, fmt.Sprintf("the endpoint is longer than %d bytes", MaxEndpointBytes),
			"use a shorter URL; by default the endpoint is the method, path and query")
	case len(s.Caller) > MaxCallerBytes:
		return &Error{Outcome: NotDone, Code: CodeInvalid, Message: fmt.Sprintf("the caller's name is longer than %d bytes", MaxCallerBytes)}
	case len(s.Key) > MaxKeyBytes:
		return keyError(CodeKeyMalformed, "the key of the scope is longer than 255 bytes", "send a UUID or a hash")
	case !IsText(string(s.Key)):
		return keyError(CodeKeyMalformed, "the key of the scope is not valid text", "send a UUID or a hash")
	}
	return CheckText("the endpoint or the caller", s.Endpoint, s.Caller)
}
