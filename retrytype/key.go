package retrytype

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// MaxKeyBytes is the longest idempotency key that is accepted.
const MaxKeyBytes = 255

// maxEndpointBytes and maxCallerBytes limit the fields of a [Scope], so that together with the
// idempotency key they fit in a PostgreSQL index entry (about 2,700 bytes).
const (
	maxEndpointBytes = 1536
	maxCallerBytes   = 512
)

// Key is an idempotency key, which a client chooses before its first attempt and sends with every
// retry. Use [ParseKey] or [KeyFromHeader] for untrusted input.
//
// A key prints as itself. Keep it out of logs: log its [Scope] or [Key.Redacted] instead.
type Key string

// Redacted returns a digest that stands for the key in logs. It is too short to be unique.
func (k Key) Redacted() string {
	if k == "" {
		return "key:none"
	}
	sum := digest("log-key", string(k))
	return "key:" + string(sum[:8])
}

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
		return "", keyError(CodeKeyMalformed, "the idempotency key is longer than 255 bytes",
			"use a UUID or a hash as the key")
	}
	if strings.ContainsFunc(s, func(r rune) bool { return r <= 0x20 || r >= 0x7f }) {
		return "", keyError(CodeKeyMalformed,
			"the idempotency key contains whitespace, a control character or a non-ASCII byte",
			"use only letters, digits, '-' and '_' in the key")
	}
	if strings.Contains(s, "@") && emailAddress.MatchString(s) {
		return "", keyError(CodeKeyMalformed, "the idempotency key contains what looks like an e-mail address", "use a random ID, because keys are stored and shown in support tools")
	}
	return Key(s), nil
}

// KeyFromHeader reads the key from the values of an Idempotency-Key header.
// The IETF draft (draft-ietf-httpapi-idempotency-key-header-09) makes the value
// a quoted Structured Fields string (RFC 8941 §3.3.3); most clients in use send
// it bare. Both forms are equivalent. Keys are case-sensitive, and surrounding whitespace is ignored.
//
// An absent or empty header is [CodeKeyMissing]. Multiple headers, parameters and invalid quoting
// are [CodeKeyMalformed]. So is a bare key with a comma, because a proxy may have joined two header
// lines (RFC 9110 §5.3).
//
// Like the API for driver authors, KeyFromHeader may change in a minor release.
func KeyFromHeader(values []string) (Key, error) {
	if len(values) == 0 {
		return "", keyError(CodeKeyMissing, "the Idempotency-Key header is missing", "send a unique key per operation and the same key on every retry")
	}
	if len(values) > 1 {
		return "", keyError(CodeKeyMalformed, "there is more than one Idempotency-Key header",
			"send exactly one Idempotency-Key header")
	}
	v := strings.Trim(values[0], " \t")
	if len(v) > 2*MaxKeyBytes+2 { // too long even if it is quoted and every byte escaped
		return ParseKey(v) // returns the error for a key that is too long
	}
	if strings.HasPrefix(v, `"`) {
		if !quotedString.MatchString(v) {
			return "", keyError(CodeKeyMalformed, "the Idempotency-Key header is not a valid quoted string",
				`send the key either bare or as one quoted string, with nothing after it`)
		}
		v = unescape.Replace(v[1 : len(v)-1])
	} else if strings.Contains(v, ",") {
		return "", keyError(CodeKeyMalformed, "the Idempotency-Key header is a comma-separated list", "send exactly one key; quote it if it contains a comma")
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

// quotedString matches exactly one quoted string as defined in RFC 8941, and unescape decodes the
// text between its quotes.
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
	// Endpoint is the action, such as "POST /orders" or "daily-report"; at most 1,536 bytes.
	Endpoint string
	// Caller is the authenticated user or tenant; at most 512 bytes. Set it whenever clients choose
	// the key, and never from unverified input, or one client could read another's result.
	Caller string
	// Key is the idempotency key that the client sent.
	Key Key

	// Parent is the ID of the request that this work is part of, if any. Each operation then has its own
	// record. The library sets it when a request passes its own scope to another operation.
	Parent ID
}

// Format implements fmt.Formatter. It prints a digest in place of the key. Package fmt does not call it
// for an unexported field, or while it reports a wrong verb, such as %s for a nested pointer.
func (s Scope) Format(f fmt.State, verb rune) {
	type redactedScope Scope // without this method
	s.Key = Key(s.Key.Redacted())
	_, _ = fmt.Fprintf(f, fmt.FormatString(f, verb), redactedScope(s))
}

// MarshalJSON encodes the scope with a digest in place of the key, because slog's JSON handler
// calls this method for a scope nested in a logged value. To persist a scope, store its fields.
func (s Scope) MarshalJSON() ([]byte, error) {
	return json.Marshal(struct {
		Endpoint string `json:"endpoint"`
		Caller   string `json:"caller"`
		Key      string `json:"key"`
	}{s.Endpoint, s.Caller, s.Key.Redacted()})
}

// UnmarshalJSON always fails, because MarshalJSON has redacted the key.
func (s *Scope) UnmarshalJSON([]byte) error {
	return keyError(CodeInvalid, "cannot decode a Scope from JSON, because encoding redacts its idempotency key",
		"store the fields of the Scope separately")
}

// Valid returns an error for the first field that is missing, too long or not valid text. Caller
// may be empty, but not a JWT. The code is [CodeInvalid] or, for the key, [CodeKeyMissing] or [CodeKeyMalformed].
func (s Scope) Valid() error {
	switch {
	case s.Endpoint == "":
		return &Error{Outcome: NotDone, Code: CodeInvalid,
			Message: "Scope.Endpoint is empty; set it to the name of the API endpoint or job"}
	case s.Key == "":
		return keyError(CodeKeyMissing, "Scope.Key is empty; set it to the request's idempotency key", "")
	case len(s.Endpoint) > maxEndpointBytes:
		return keyError(CodeInvalid, fmt.Sprintf("the endpoint is longer than %d bytes", maxEndpointBytes),
			"use a shorter URL; by default the endpoint is the method and path")
	case len(s.Caller) > maxCallerBytes:
		return &Error{Outcome: NotDone, Code: CodeInvalid,
			Message: fmt.Sprintf("the name that identifies the caller is longer than %d bytes", maxCallerBytes)}
	case strings.HasPrefix(strings.TrimPrefix(s.Caller, "Bearer "), "eyJ") && strings.Contains(s.Caller, ".eyJ"):
		return keyError(CodeInvalid, "the caller is identified by a JWT, so a retry with a refreshed one would run again",
			"identify the caller by the verified subject")
	case len(s.Key) > MaxKeyBytes:
		return keyError(CodeKeyMalformed, "the idempotency key in Scope.Key is longer than 255 bytes",
			"use a UUID or a hash as the key")
	case !isText(string(s.Key)):
		return keyError(CodeKeyMalformed, "the idempotency key in Scope.Key contains invalid UTF-8 or a NUL byte",
			"use a UUID or a hash as the key")
	}
	return CheckText("the request's endpoint or caller name", s.Endpoint, s.Caller)
}
