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
	// Unknown is the outcome of a request that may have taken effect, or still may. Retry with the
	// same key.
	Unknown = core.Unknown
	// NotDone is the outcome of an attempt that did not take effect and never will.
	NotDone = core.NotDone
	// Done is the outcome of a request that took effect.
	Done = core.Done
)

// Code is a stable string that identifies the cause of an [Error]. Over HTTP it is the "code"
// member of the problem details (RFC 9457).
type Code = core.Code

// The error codes, with their values and HTTP statuses.
const (
	// CodeKeyMissing ("key-missing", 400) means that the request has no idempotency key.
	CodeKeyMissing = core.CodeKeyMissing

	// CodeKeyMalformed ("key-malformed", 400) means that the idempotency key breaks the rules of
	// [ParseKey].
	CodeKeyMalformed = core.CodeKeyMalformed

	// CodeInvalid ("invalid", 400) means that a request, argument or setting is not valid.
	CodeInvalid = core.CodeInvalid

	// CodeUnauthorized ("unauthorized", 401) means that the caller could not be authenticated.
	CodeUnauthorized = core.CodeUnauthorized

	// CodeForbidden ("forbidden", 403) means that the caller lacks permission for the request.
	CodeForbidden = core.CodeForbidden

	// CodeNotFound ("not-found", 404) means that the requested record does not exist.
	CodeNotFound = core.CodeNotFound

	// CodeInProgress ("in-progress", 409) means that an earlier attempt with the same idempotency
	// key is still running.
	CodeInProgress = core.CodeInProgress

	// CodeVoid ("void", 409) means that the idempotency key was voided (blocked from use): no
	// request with it has taken effect, and none can run.
	CodeVoid = core.CodeVoid

	// CodeStateChanged ("state-changed", 409) means that the resource's current state does not
	// allow the request, as when refunding a declined payment.
	CodeStateChanged = core.CodeStateChanged

	// CodeOtherRegion ("other-region", 409) means that the service runs in several cloud regions
	// and another one serves this caller, which must send the request there.
	CodeOtherRegion = core.CodeOtherRegion

	// CodeResultExpired ("result-expired", 410) means that the request succeeded, but its result is
	// no longer stored.
	CodeResultExpired = core.CodeResultExpired

	// CodeFailed ("failed", 422) means that the provider rejected the operation permanently, as
	// with a declined card. See [Failure].
	CodeFailed = core.CodeFailed

	// CodeTooLarge ("too-large", 413) means that a body, input or result exceeds its size limit.
	CodeTooLarge = core.CodeTooLarge

	// CodeKeyReused ("key-reused", 422) means that the idempotency key was already used with a
	// different input.
	CodeKeyReused = core.CodeKeyReused

	// CodeLimitExceeded ("limit-exceeded", 422) means that an amount exceeds what is available,
	// such as the refundable part of a payment.
	CodeLimitExceeded = core.CodeLimitExceeded

	// CodeRateLimited ("rate-limited", 429) means that the request was throttled, by this service
	// or by a provider. Retry later.
	CodeRateLimited = core.CodeRateLimited

	// CodePermanent ("permanent", 500) means that a retry cannot succeed, for example because of a
	// misconfiguration.
	CodePermanent = core.CodePermanent

	// CodeTooLate ("too-late", 503) means that the request reached its deadline before it could
	// start, so this attempt did not run.
	CodeTooLate = core.CodeTooLate

	// CodeUnavailable ("unavailable", 503) means that the request met a temporary failure, such as
	// a database outage or an overload.
	CodeUnavailable = core.CodeUnavailable

	// CodeConflict ("conflict", 503) means that a database transaction met a lock or write
	// conflict.
	CodeConflict = core.CodeConflict

	// CodeReadOnly ("read-only", 503) means that the database is read-only, a replica or a former
	// primary, as during a failover.
	CodeReadOnly = core.CodeReadOnly

	// CodeUnknown ("unknown", 503) means that it is not known yet whether the request took effect.
	CodeUnknown = core.CodeUnknown
)

// OutcomeOf returns Done for nil, the outcome of the outermost [Error] in err's chain, or Unknown
// if there is none. Joined errors are Unknown unless they all have the same outcome.
func OutcomeOf(err error) Outcome { return core.OutcomeOf(err) }

// CodeOf returns the code of the first [Error] in err's chain, or "" if there is none.
func CodeOf(err error) Code { return core.CodeOf(err) }

// Reject returns an [Error] with the outcome [NotDone], which states that the attempt did not take
// effect and never will. cause may be nil.
func Reject(code Code, message string, cause error) error { return core.Reject(code, message, cause) }

// CheckExternalCall returns an error with the outcome [NotDone] and the code [CodePermanent] if ctx
// carries a database transaction, because a rollback could not undo a call to an external service.
// Clients of external services should check it before each call.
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
