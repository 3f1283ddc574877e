// Package errs has shorthands for the error codes that the payment service uses most.
package errs

import (
	"errors"

	"github.com/retryproof/retryproof/retrytype"
)

// Invalid returns an error with CodeInvalid, for a request that had no effect.
func Invalid(message string) error { return retrytype.Reject(retrytype.CodeInvalid, message, nil) }

// NotFound returns an error with CodeNotFound, for a request that had no effect.
func NotFound(message string) error { return retrytype.Reject(retrytype.CodeNotFound, message, nil) }

// Unavailable returns an error with CodeUnavailable and an unknown outcome, for a request that an
// earlier attempt may have completed.
func Unavailable(message string, cause error) error {
	return &retrytype.Error{Code: retrytype.CodeUnavailable, Message: message, Err: cause}
}

// IsNotFound reports whether err has CodeNotFound.
func IsNotFound(err error) bool { return retrytype.CodeOf(err) == retrytype.CodeNotFound }

// ReadFailed is like [Unavailable], for a failed read from the card processor.
func ReadFailed(cause error) error {
	return Unavailable("the card processor is unavailable", readError{cause})
}

// ReadCause returns the processor's error if err is from [ReadFailed], and otherwise nil.
func ReadCause(err error) error {
	read, _ := errors.AsType[readError](err)
	return read.error
}

type readError struct{ error }

func (e readError) Unwrap() error { return e.error }
