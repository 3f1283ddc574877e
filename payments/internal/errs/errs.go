// Package errs has shorthands for the error codes that the payment service uses most.
package errs

import (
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
