package engine

import (
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

const retryHint = "retry with the same key"

// retryable returns an Unknown error, which tells the client to keep its key.
func retryable(code core.Code, message string, cause error) error {
	return &core.Error{Code: code, Message: message, Hint: retryHint, RetryAfter: time.Second, Err: cause}
}

// perhapsRecorded reports that the guard may exist or may still commit, in which case recovery or
// a retry will run the operation.
func perhapsRecorded(cause error) error {
	return retryable(core.CodeUnknown, "it is not known yet whether the request was recorded", cause)
}

func notRecorded(cause error) error {
	return retryable(core.CodeUnknown, "the outcome could not be recorded", cause)
}

const tooLateMessage = "the request was queued for longer than its deadline"

// unavailable converts the error of a request that wrote nothing. The result is Unknown, because an
// earlier request with the key may have run, unless the request itself is invalid.
func unavailable(err error) error {
	switch core.CodeOf(err) {
	case core.CodeInvalid, core.CodeTooLarge:
		return err
	case core.CodeTooLate:
		return retryable(core.CodeTooLate, tooLateMessage, nil)
	}
	return retryable(core.CodeUnavailable, "the database is unavailable", err)
}
