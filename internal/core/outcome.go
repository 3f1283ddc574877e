package core

import (
	"errors"
	"time"
)

// Outcome states whether a request took effect. The zero value is Unknown, so an unclassified
// error is never mistaken for a definite one.
type Outcome int

const (
	// Unknown is the outcome of a request that may have taken effect, or still may. Retry with the
	// same key.
	Unknown Outcome = iota
	// NotDone is the outcome of an attempt that did not take effect and never will.
	NotDone
	// Done is the outcome of a request that took effect.
	Done
)

// String returns "unknown", "not done" or "done".
func (o Outcome) String() string {
	switch o {
	case NotDone:
		return "not done"
	case Done:
		return "done"
	}
	return "unknown"
}

// Code is a stable, machine-readable cause of an error. Over HTTP it is the
// "code" member of the problem document and the end of its "type".
type Code string

// The values of [Code]. Package retryproof re-exports them and describes each one.
const (
	CodeKeyMissing    Code = "key-missing"
	CodeKeyMalformed  Code = "key-malformed"
	CodeInvalid       Code = "invalid"
	CodeUnauthorized  Code = "unauthorized"
	CodeForbidden     Code = "forbidden"
	CodeNotFound      Code = "not-found"
	CodeInProgress    Code = "in-progress"
	CodeVoid          Code = "void"
	CodeResultExpired Code = "result-expired"
	CodeFailed        Code = "failed"
	CodeTooLarge      Code = "too-large"
	CodeKeyReused     Code = "key-reused"
	CodeLimitExceeded Code = "limit-exceeded"
	CodeStateChanged  Code = "state-changed"
	CodeOtherRegion   Code = "other-region"
	CodeRateLimited   Code = "rate-limited"
	CodeTooLate       Code = "too-late"
	CodeUnavailable   Code = "unavailable"
	CodeConflict      Code = "conflict"
	CodeReadOnly      Code = "read-only"
	CodePermanent     Code = "permanent"
	CodeUnknown       Code = "unknown"
)

// Error is an error that states whether the failed request took effect.
type Error struct {
	// Outcome states whether the failed request took effect. It defaults to Unknown.
	Outcome Outcome
	// Code names the kind of error.
	Code Code
	// Message describes the problem and is safe to show to a client.
	Message string
	// Hint suggests the next step. Optional.
	Hint string
	// RetryAfter is the suggested delay before a retry. Optional.
	RetryAfter time.Duration
	// Err is the cause, if any.
	Err error
}

// Error returns the message, the hint and the cause.
func (e *Error) Error() string {
	s := e.Message
	if s == "" {
		s = string(e.Code)
	}
	if e.Hint != "" {
		s += " (" + e.Hint + ")"
	}
	if e.Err != nil {
		s += ": " + e.Err.Error()
	}
	return s
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// OutcomeOf returns Done for nil, the outcome of the outermost [*Error] in err's chain, or Unknown
// if there is none. Joined errors are Unknown unless all have the same outcome, since one step that
// had no effect does not show that the others had none.
func OutcomeOf(err error) Outcome {
	switch e := err.(type) { //nolint:errorlint // each wrapped error is examined separately
	case nil:
		return Done
	case *Error:
		if e == nil {
			return Unknown
		}
		return e.Outcome
	case interface{ Unwrap() error }:
		if cause := e.Unwrap(); cause != nil {
			return OutcomeOf(cause)
		}
	case interface{ Unwrap() []error }:
		return outcomeOfAll(e.Unwrap())
	}
	return Unknown
}

func outcomeOfAll(errs []error) Outcome {
	if len(errs) == 0 {
		return Unknown
	}
	first := errs[0]
	for _, err := range errs {
		if err == nil || OutcomeOf(err) != OutcomeOf(first) {
			return Unknown
		}
	}
	return OutcomeOf(first)
}

// CodeOf returns the code of the first [*Error] in err's chain, or "".
func CodeOf(err error) Code {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Code
	}
	return ""
}

// Reject returns an [*Error] with the outcome NotDone, meaning that the request had no effect.
func Reject(code Code, message string, cause error) error {
	return &Error{Outcome: NotDone, Code: code, Message: message, Err: cause}
}

// ErrEnded reports that application code committed or rolled back a transaction that the library
// manages, so part of it may have committed. It is exported as store.ErrEnded.
var ErrEnded = errors.New("application code committed or rolled back a transaction that retryproof manages")
