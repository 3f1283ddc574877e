package checkurl

import (
	"context"
	"net/http"
	"strings"

	"github.com/retryproof/retryproof/patterns/check"
)

// experiment is one idempotency test. Code is its name, which is also a section of
// docs/findings.md, and Sent describes the requests that it sends.
type experiment struct {
	Code string `json:"code"`
	Sent string `json:"sent"`
	// Impact is what a failure of this experiment means for a customer, Fix is how to correct the
	// server, and Source is the URL of the specification or article that requires the behaviour.
	Impact string `json:"harm"`
	Fix    string `json:"mend"`
	Source string `json:"source"`

	run func(context.Context, *trial) error
	// needs returns the reason why the user's settings do not allow this experiment to run, or nil
	// if they do. The field is nil for an experiment that can always run.
	needs func(*recipe) *gap
}

const (
	draft          = "https://datatracker.ietf.org/doc/html/draft-ietf-httpapi-idempotency-key-header-07"
	stripeDoc      = "https://docs.stripe.com/api/idempotent_requests"
	insertKeyFirst = "insert the key under a unique (caller, key) constraint before any side effect, and replay the stored response"
	codeNewKey     = "new-key"
)

var experiments = []experiment{
	{
		Code:   "same-key",
		Sent:   "a request and four retries, each compared with the first response",
		Impact: paidTwice,
		Fix:    insertKeyFirst,
		Source: draft + "#section-2.6",
		run:    sameKey,
	},
	{
		Code:   "concurrent",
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
		Fix:    insertKeyFirst + "; keep processing and keep the key when the client disconnects",
		Source: stripeDoc,
		run:    lostResponse,
	},
	{
		Code:   "other-body",
		Sent:   "an already used key, with each request field changed in turn",
		Impact: "the customer sees success for a request that was not executed",
		Fix:    "store a fingerprint of the request with the key and return 422 on a mismatch",
		Source: draft + "#section-2.7",
		run:    otherBody,
		needs:  needsFields,
	},
	{
		Code:   codeNewKey,
		Sent:   "a request, then the same body with a new key",
		Impact: "a customer who orders the same thing twice sees two successes and gets one order",
		Fix:    "identify retries by their key, not by their content",
		Source: draft + "#section-2.6",
		run:    newKey,
		needs:  needsCreation,
	},
	{
		Code:   "reordered",
		Sent:   "a retry with reordered JSON fields or a new multipart boundary",
		Impact: "a retry from an updated client is rejected or charged again",
		Fix:    "identify retries by key, and fingerprint the parsed body instead of its bytes",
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
		Fix:    "include the method and path in the stored key or the request fingerprint",
		Source: draft + "#section-2.4",
		run:    otherURL,
		needs:  needsOtherURL,
	},
	{
		Code:   "other-caller",
		Sent:   "one key from two different callers",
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
		Fix:    "scope keys to the authenticated account, not to its token or session",
		Source: draft + "#section-5",
		run:    sameCaller,
		needs:  needsSameCaller,
	},
	{
		Code:   "anonymous",
		Sent:   "a retry without credentials",
		Impact: "anyone who learns an idempotency key can read the response stored for it",
		Fix:    "authenticate the request before looking up its key",
		Source: draft + "#section-5",
		run:    anonymous,
		needs:  needsCredentials,
	},
	{
		Code:   "corrected",
		Sent:   "an invalid request, then a valid one with the same key",
		Impact: "a customer who corrects an invalid order cannot submit it with the same key",
		Fix:    "release the key when a request is rejected before any side effect",
		Source: stripeDoc,
		run:    corrected,
		needs:  needsBody,
	},
	{
		Code:   "key-missing",
		Sent:   "two requests without a key, and two with an empty key",
		Impact: "retries cannot be deduplicated",
		Fix:    "return 400 when the key is missing",
		Source: draft + "#section-2.7",
		run:    keyMissing,
	},
	{
		Code:   "key-long",
		Sent:   "pairs of keys, 36 to 1100 characters long, that differ only in the last character",
		Impact: "an order with a similar key is treated as a duplicate and lost",
		Fix:    "reject keys that are too long to store",
		Source: stripeDoc,
		run:    keyLong,
	},
	{
		Code:   "key-case",
		Sent:   "two keys that differ only in case",
		Impact: "an order with a similar key is treated as a duplicate and lost",
		Fix:    "compare keys byte by byte, with a binary collation in MySQL",
		Source: draft + "#section-2.2",
		run:    keyCase,
	},
	{
		Code:   "key-quoted",
		Sent:   "one key, first in quotes as the IETF Idempotency-Key draft requires, then without them",
		Impact: "the customer pays twice if a client update changes how keys are quoted",
		Fix:    "strip the quotes before comparing keys",
		Source: draft + "#section-2.1",
		run:    keyQuoted,
		needs:  needsKeyHeader,
	},
	{
		Code:   "key-doubled",
		Sent:   "a request with two key headers",
		Impact: "a proxy may change which of the two key headers the server uses, so a retry may be executed again",
		Fix:    "return 400 for multiple key headers",
		Source: draft + "#section-2.1",
		run:    keyDoubled,
		needs:  needsKeyHeader,
	},
	{
		Code:   "late-retry",
		Sent:   "a retry of the checker's first request, after the traffic of the earlier experiments",
		Impact: paidTwice,
		Fix:    "store keys durably, and never evict them to make room",
		Source: draft + "#section-2.3",
		run:    lateRetry,
	},
	{
		Code:   "server-error",
		Sent:   "requests during --outage, then retries after --repair",
		Impact: "the order is never accepted; with a new key the customer may pay twice",
		Fix:    "after a failure, roll back and release the key, or look up the outcome; never replay a 5xx response",
		Source: draft + "#section-2.6",
		run:    serverError,
		needs:  needsOutage,
	},
	{
		Code:   "server-killed",
		Sent:   "requests interrupted by --restart at various points before the response, then retries",
		Impact: paidTwice,
		Fix:    insertKeyFirst + ", committing the key in the same transaction as the side effect",
		Source: "https://brandur.org/idempotency-keys",
		run:    serverKilled,
		needs:  needsRestart,
	},
	{
		Code:   check.CodeRetryHorizon,
		Sent:   "a request, then a retry after --lifetime",
		Impact: paidTwice,
		Fix:    "keep each key, under a unique (caller, key) constraint, for as long as the record that it created",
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
	return unless(len(r.variants()) > 0, "the request has no field to change", "--other-body")
}

func needsCreation(r *recipe) *gap {
	naturallyIdempotent := r.Method == http.MethodPut || r.Method == http.MethodDelete
	return unless(!naturallyIdempotent || strings.Contains(r.URL, keyMark),
		"a "+r.Method+" is idempotent by definition, so resending it with a new key need not have a second effect", "")
}

func needsEncoding(r *recipe) *gap {
	return unless(reverseMembers(r.Body) != r.Body || strings.Contains(r.Body, boundary),
		"the body has no encoding to vary: that needs a JSON object or a multipart form (--form)", "")
}

func needsBody(r *recipe) *gap { return unless(r.Body != "", "the request has no body", "") }

func needsKeyHeader(r *recipe) *gap {
	return unless(r.KeyHeader != "", "the idempotency key is in the URL or body, not only in a header", "")
}

func needsCredentials(r *recipe) *gap {
	return unless(len(r.credentials()) > 0, "the request has no credentials", "--header")
}

func needsOtherURL(r *recipe) *gap {
	return unless(r.OtherURL != "", "no second URL was given", "--other-url")
}

func needsOtherCaller(r *recipe) *gap {
	return unless(len(r.OtherCaller) > 0, "no credentials of a second caller were given", "--other-caller")
}

func needsSameCaller(r *recipe) *gap {
	return unless(len(r.SameCaller) > 0, "no second credential of the same caller was given", "--same-caller")
}

func needsOutage(r *recipe) *gap {
	return unless(r.Outage != "", "no command to cause an outage", "--outage and --repair")
}

func needsRestart(r *recipe) *gap {
	return unless(r.Restart != "", "no command to restart the server", "--restart")
}

func needsLifetime(r *recipe) *gap {
	return unless(r.Lifetime > 0, "it is not known how long the server stores responses", "--lifetime")
}
