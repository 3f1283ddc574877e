package retryproof

import (
	"context"

	"github.com/retryproof/retryproof/internal/core"
)

// Error is an error that states whether the failed request took effect. Its fields are:
//
//	Outcome    Outcome       // Unknown (the zero value), NotDone or Done
//	Code       Code          // stable, machine-readable cause
//	Message    string        // what went wrong; safe to show to a client
//	Hint       string        // the next step; optional
//	RetryAfter time.Duration // suggested delay before a retry; optional
//	Err        error         // the underlying error; never shown to a client
type Error = core.Error

// Outcome states whether a request took effect. The zero value is [Unknown].
type Outcome = core.Outcome

// The possible outcomes of a request.
const (
	Unknown = core.Unknown // it may have taken effect, or still may; retry with the same key
	NotDone = core.NotDone // this attempt did not take effect and never will
	Done    = core.Done    // it took effect
)

// Code is a stable string that identifies the cause of an [Error]. Over HTTP it is the "code"
// member of the problem details (RFC 9457).
type Code = core.Code

// The error codes, with their values and HTTP statuses.
const (
	CodeKeyMissing    = core.CodeKeyMissing    // "key-missing", 400
	CodeKeyMalformed  = core.CodeKeyMalformed  // "key-malformed", 400
	CodeInvalid       = core.CodeInvalid       // "invalid", 400
	CodeUnauthorized  = core.CodeUnauthorized  // "unauthorized", 401
	CodeForbidden     = core.CodeForbidden     // "forbidden", 403
	CodeNotFound      = core.CodeNotFound      // "not-found", 404
	CodeInProgress    = core.CodeInProgress    // "in-progress", 409: an earlier attempt is running
	CodeVoid          = core.CodeVoid          // "void", 409: the key was voided and can never run
	CodeStateChanged  = core.CodeStateChanged  // "state-changed", 409: not allowed in this state
	CodeOtherRegion   = core.CodeOtherRegion   // "other-region", 409: use the home Region
	CodeResultExpired = core.CodeResultExpired // "result-expired", 410: done, but the result is gone
	CodeFailed        = core.CodeFailed        // "failed", 422: see [Failure]
	CodeTooLarge      = core.CodeTooLarge      // "too-large", 413
	CodeKeyReused     = core.CodeKeyReused     // "key-reused", 422: same key, different input
	CodeLimitExceeded = core.CodeLimitExceeded // "limit-exceeded", 422: more than is available
	CodeRateLimited   = core.CodeRateLimited   // "rate-limited", 429
	CodePermanent     = core.CodePermanent     // "permanent", 500: a retry cannot succeed
	CodeTooLate       = core.CodeTooLate       // "too-late", 503: queued past its deadline
	CodeUnavailable   = core.CodeUnavailable   // "unavailable", 503: a dependency is down
	CodeConflict      = core.CodeConflict      // "conflict", 503: lock or write conflict
	CodeReadOnly      = core.CodeReadOnly      // "read-only", 503: the database is a replica
	CodeUnknown       = core.CodeUnknown       // "unknown", 503: the outcome is not known yet
)

// OutcomeOf returns Done for nil, the outcome of the outermost [Error] in err's chain, or Unknown
// if there is none. Joined errors are Unknown unless they all have the same outcome.
func OutcomeOf(err error) Outcome { return core.OutcomeOf(err) }

// CodeOf returns the code of the first [Error] in err's chain, or "" if there is none.
func CodeOf(err error) Code { return core.CodeOf(err) }

// Reject returns an [Error] with the outcome NotDone. cause may be nil.
func Reject(code Code, message string, cause error) error { return core.Reject(code, message, cause) }

// CheckExternalCall returns an error (NotDone, [CodePermanent]) if ctx belongs to a database
// transaction, which could not roll the call back. Clients of external services call it first.
func CheckExternalCall(ctx context.Context) error {
	if !core.InTransaction(ctx) {
		return nil
	}
	return &Error{
		Outcome: NotDone,
		Code:    CodePermanent,
		Message: "retryproof: external call inside a database transaction",
		Hint:    "make the call in an Operation, outside the transaction, or publish an event",
	}
}
