package checkurl

import (
	"net/http"
	"strings"

	"github.com/retryproof/retryproof/patterns/check"
)

// experiment is one idempotency test. Code is its name, which is also a section of
// https://github.com/retryproof/retryproof/blob/main/docs/tools/findings.md, and Sent describes the
// requests that it sends.
type experiment struct {
	Code string `json:"code"`
	Sent string `json:"sent"`
	// Impact describes how customers are harmed if the API fails this test, Fix is how to correct the
	// server, and Source is the URL of the specification or article that requires the behaviour.
	Impact string `json:"impact"`
	Fix    string `json:"fix"`
	Source string `json:"source"`

	run func(*trial)
	// needs returns the reason why the user's settings do not allow this experiment to run, or nil
	// if they do. The field is nil for an experiment that can always run.
	needs func(*recipe) *gap
}

const (
	draft          = "https://datatracker.ietf.org/doc/html/draft-ietf-httpapi-idempotency-key-header-09"
	stripeDoc      = "https://docs.stripe.com/api/idempotent_requests"
	insertKeyFirst = "insert the idempotency key under a unique (caller, key) constraint before any side effect, " +
		"and replay the stored response"

	codeSameKey    = "same-key"
	codeNewKey     = "new-key"
	codeConcurrent = "concurrent"
)

var experiments = []experiment{
	{
		Code:   codeSameKey,
		Sent:   "a request and four retries, whose responses are compared with the first response",
		Impact: paidTwice,
		Fix:    insertKeyFirst,
		Source: draft + "#section-2.6",
		run:    sameKey,
	},
	{
		Code:   codeNewKey,
		Sent:   "a request, then the same body with a new idempotency key",
		Impact: "a customer who orders the same thing twice sees two successes and gets one order",
		Fix:    "identify retries by their idempotency key, not by their content",
		Source: draft + "#section-2.6",
		run:    newKey,
		needs:  needsCreation,
	},
	{
		Code:   codeConcurrent,
		Sent:   "simultaneous and staggered copies of a request",
		Impact: paidTwice,
		Fix:    insertKeyFirst + "; checking before inserting is a race",
		Source: draft + "#section-2.6",
		run:    concurrent,
	},
	{
		Code:   "lost-response",
		Sent:   "requests that disconnect at various points before the response, then retries",
		Impact: paidTwice,
		Fix:    insertKeyFirst + "; if the client disconnects, finish the request and keep its key",
		Source: stripeDoc,
		run:    lostResponse,
	},
	{
		Code:   "other-body",
		Sent:   "an already used idempotency key, with each request field changed in turn",
		Impact: "the customer sees success for a request that was not executed",
		Fix:    "store a fingerprint of the request with its idempotency key, and return 422 on a mismatch",
		Source: draft + "#section-2.7",
		run:    otherBody,
		needs:  needsFields,
	},
	{
		Code:   "reordered",
		Sent:   "a retry with reordered JSON fields or a new multipart boundary",
		Impact: "a retry from a client that encodes the body differently is rejected or charged again",
		Fix:    "identify retries by idempotency key, and fingerprint the parsed body instead of its bytes",
		Source: "https://www.rfc-editor.org/rfc/rfc8259#section-4",
		run:    reordered,
		needs:  needsEncoding,
	},
	{
		Code:   "other-headers",
		Sent:   "a retry with new tracing and User-Agent headers",
		Impact: paidTwice,
		Fix:    "ignore headers that vary between retries when looking up the key and fingerprinting the request",
		Source: draft + "#section-2.4",
		run:    otherHeaders,
	},
	{
		Code:   "other-url",
		Sent:   "a request, then the same key and body to another URL",
		Impact: notExecuted,
		Fix:    "include the method and path in the stored idempotency key or the request fingerprint",
		Source: draft + "#section-2.4",
		run:    otherURL,
		needs:  needsOtherURL,
	},
	{
		Code:   "other-caller",
		Sent:   "the same idempotency key from two different callers",
		Impact: "one customer sees another's order, and their own order is not placed",
		Fix:    "store and look up idempotency keys per authenticated caller",
		Source: draft,
		run:    otherCaller,
		needs:  needsOtherCaller,
	},
	{
		Code:   "same-caller",
		Sent:   "a retry with another credential of the same caller",
		Impact: paidTwice,
		Fix:    "scope idempotency keys to the authenticated account, not to its bearer token or session",
		Source: draft + "#section-5",
		run:    sameCaller,
		needs:  needsSameCaller,
	},
	{
		Code:   "anonymous",
		Sent:   "a retry without credentials, and a retry with credentials after a request without them",
		Impact: "anyone who learns an idempotency key can read the response stored for it",
		Fix:    "authenticate the request before looking up its idempotency key",
		Source: draft + "#section-5",
		run:    anonymous,
		needs:  needsCredentials,
	},
	{
		Code:   "corrected",
		Sent:   "an invalid request, then a valid one with the same idempotency key",
		Impact: "a customer who corrects an invalid order cannot submit it with the same key",
		Fix:    "release the idempotency key when a request is rejected before any side effect",
		Source: stripeDoc,
		run:    corrected,
		needs:  needsBody,
	},
	{
		Code:   "key-missing",
		Sent:   "two requests without an idempotency key, and two with an empty key",
		Impact: "retries without an idempotency key cannot be deduplicated",
		Fix:    "return 400 when the idempotency key is missing",
		Source: draft + "#section-2.7",
		run:    keyMissing,
	},
	{
		Code:   "key-long",
		Sent:   "pairs of idempotency keys, 36 to 1100 characters long, that differ only in the last character",
		Impact: "an order whose idempotency key resembles an earlier one is treated as a duplicate and lost",
		Fix:    "reject idempotency keys that are too long to store",
		Source: stripeDoc,
		run:    keyLong,
	},
	{
		Code:   "key-case",
		Sent:   "two idempotency keys that differ only in case",
		Impact: "an order whose idempotency key resembles an earlier one is treated as a duplicate and lost",
		Fix:    "compare idempotency keys byte by byte; in MySQL, use a binary collation",
		Source: draft + "#section-2.2",
		run:    keyCase,
	},
	{
		Code:   "key-quoted",
		Sent:   "a request with a quoted idempotency key, as the IETF draft requires, then a retry without the quotes",
		Impact: "the customer pays twice if a client update changes how idempotency keys are quoted",
		Fix:    "strip surrounding quotes before comparing idempotency keys",
		Source: draft + "#section-2.1",
		run:    keyQuoted,
		needs:  needsKeyHeader,
	},
	{
		Code:   "key-doubled",
		Sent:   "a request with two idempotency key headers",
		Impact: "a proxy may change which of two idempotency key headers the server uses, so a retry may run again",
		Fix:    "return 400 for a request with several idempotency key headers",
		Source: draft + "#section-2.1",
		run:    keyDoubled,
		needs:  needsKeyHeader,
	},
	{
		Code:   "late-retry",
		Sent:   "a retry of the checker's first request, after the requests of the earlier tests",
		Impact: paidTwice,
		Fix:    "store idempotency keys durably, and never evict them to make room",
		Source: draft + "#section-2.3",
		run:    lateRetry,
	},
	{
		Code:   "server-error",
		Sent:   "requests during an outage caused by the --outage command, then retries after the --repair command",
		Impact: "retries of the order never succeed, and resending it with a new key may charge the customer twice",
		Fix: "once a side effect has committed, keep its idempotency key and give retries that result, " +
			"even if a later step fails; only a request that rolled back completely may run again",
		Source: draft + "#section-2.6",
		run:    serverError,
		needs:  needsOutage,
	},
	{
		Code:   "server-killed",
		Sent:   "requests interrupted by the --restart command at various points, then retries",
		Impact: paidTwice,
		Fix:    insertKeyFirst + ", committing the key in the same transaction as the side effect",
		Source: "https://brandur.org/idempotency-keys",
		run:    serverKilled,
		needs:  needsRestart,
	},
	{
		Code:   check.CodeRetryHorizon,
		Sent:   "a request, then a retry after its stored response has expired (--lifetime)",
		Impact: paidTwice,
		Fix:    "keep each idempotency key, under a unique (caller, key) constraint, as long as the record it created",
		Source: stripeDoc,
		run:    afterLifetime,
		needs:  needsLifetime,
	},
}

// unless returns nil if ok is true, and otherwise a reason to skip an experiment: what is missing,
// and the flag that would supply it. flag is empty if the experiment does not apply to this API.
func unless(ok bool, what, flag string) *gap {
	if ok {
		return nil
	}
	return &gap{What: what, Flag: flag}
}

func needsFields(r *recipe) *gap {
	return unless(len(r.variants()) > 0,
		"the request has no field to change for a test of idempotency key reuse", "--other-body")
}

func needsCreation(r *recipe) *gap {
	if r.Prepare != "" {
		return &gap{What: "with --prepare, each new key has a different request"}
	}

	naturallyIdempotent := r.Method == http.MethodPut || r.Method == http.MethodDelete
	return unless(!naturallyIdempotent || strings.Contains(r.URL, keyMark),
		"a "+r.Method+" is idempotent by definition, so resending it with a new key need not have a second effect", "")
}

func needsEncoding(r *recipe) *gap {
	return unless(reverseMembers(r.Body) != r.Body || strings.Contains(r.Body, boundary),
		"the request body cannot be re-encoded: that needs a JSON object to reorder or a multipart form (--form)", "")
}

func needsBody(r *recipe) *gap { return unless(r.Body != "", "the request has no body", "") }

func needsKeyHeader(r *recipe) *gap {
	return unless(r.KeyHeader != "", "the idempotency key is in the URL or body, not only in a header", "")
}

func needsCredentials(r *recipe) *gap {
	return unless(len(r.credentials()) > 0, "the request has no Authorization or Cookie header", "--other-caller, which names the header that identifies the user")
}

func needsOtherURL(r *recipe) *gap {
	return unless(r.OtherURL != "",
		"no second URL was given to test reusing an idempotency key on another resource", "--other-url")
}

func needsOtherCaller(r *recipe) *gap {
	return unless(len(r.OtherCaller) > 0, "no credentials of a second caller were given", "--other-caller")
}

func needsSameCaller(r *recipe) *gap {
	return unless(len(r.SameCaller) > 0, "no second credential of the same caller was given", "--same-caller")
}

func needsOutage(r *recipe) *gap {
	return unless(r.Outage != "", "no shell command was given to cause a server outage", "--outage and --repair")
}

func needsRestart(r *recipe) *gap {
	return unless(r.Restart != "", "no shell command was given to restart the server", "--restart")
}

func needsLifetime(r *recipe) *gap {
	return unless(r.Lifetime > 0, "it is not known how long the server stores responses", "--lifetime")
}
