package core

import (
	"errors"

	"github.com/retryproof/retryproof/retrytype"
)

// NoEffect is the error that retryproof.NoEffect returns.
type NoEffect struct{ Err error }

func (e *NoEffect) Error() string { return e.Err.Error() }
func (e *NoEffect) Unwrap() error { return e.Err }

// Invalid is the error that retryproof.Invalid returns. Its message is for the client, whereas the
// library's own errors with CodeInvalid describe a mistake of the program.
type Invalid struct{ Err error }

func (e *Invalid) Error() string { return e.Err.Error() }
func (e *Invalid) Unwrap() error { return e.Err }

// MayBeResent wraps a failure or a [NoEffect] that may be the response to a resend of an SDK, although
// the operation declares SendsOnce.
type MayBeResent struct {
	Err error

	// Vague reports that a client would not take the failure for a final one, so a lookup's is better.
	Vague bool
}

func (e *MayBeResent) Error() string { return e.Err.Error() }
func (e *MayBeResent) Unwrap() error { return e.Err }

// Inner wraps an error that leaves a library function, to hide it from [Stated].
type Inner struct{ Err error }

func (e *Inner) Error() string { return e.Err.Error() }
func (e *Inner) Unwrap() error { return e.Err }

// Stated finds an error of type T, such as a Failure, with which the application describes the outcome
// of its own external call. It is like errors.AsType, with two exceptions. It does not look inside an
// error of the library, which is about another request. Nor does it look inside several joined errors,
// because the outcome of one part of a call is not the outcome of the whole call.
func Stated[T error](err error) (T, bool) {
	for err != nil {
		if found, ok := err.(T); ok { //nolint:errorlint // each wrapped error is examined separately
			return found, true
		}

		switch e := err.(type) { //nolint:errorlint // as above
		case *retrytype.Error, *Inner:
			err = nil
		case interface{ Unwrap() error }:
			err = e.Unwrap()
		case interface{ Unwrap() []error }:
			err = nil
			if len(e.Unwrap()) == 1 {
				err = e.Unwrap()[0]
			}
		default:
			err = nil
		}
	}

	var none T
	return none, false
}

// IsStated reports whether [Stated] finds an error of type T.
func IsStated[T error](err error) bool {
	_, ok := Stated[T](err)
	return ok
}

// FailureOf returns the *retryproof.Failure in err if err has CodeFailed, and otherwise nil. It thus
// ignores a Failure that is only the cause of an error with another code. T must be
// *retryproof.Failure, which this package cannot import.
func FailureOf[T error](err error) (failure T) {
	if retrytype.CodeOf(err) == retrytype.CodeFailed {
		failure, _ = errors.AsType[T](err)
	}
	return failure
}

// DescribesKey reports whether code tells a client the state of its idempotency key. In an error
// from the application's code, it is about another key, and must not be passed on.
func DescribesKey(code retrytype.Code) bool {
	switch code {
	case retrytype.CodeInProgress, retrytype.CodeUnknown, retrytype.CodeKeyReused, retrytype.CodeVoid, retrytype.CodeResultExpired:
		return true
	}
	return false
}
