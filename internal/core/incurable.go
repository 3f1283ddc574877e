package core

import (
	"errors"

	"github.com/retryproof/retryproof/retrytype"
)

// ErrAlreadyFailed is retryproof.ErrAlreadyFailed.
var ErrAlreadyFailed = errors.New("the work has already failed")

// CauseCode is like [retrytype.CodeOf], but looks past CodeUnavailable. Each layer wraps a failure of
// the one below in that code, which would hide a cause that no retry can cure.
func CauseCode(err error) retrytype.Code {
	coded, ok := errors.AsType[*retrytype.Error](err)
	if !ok {
		return ""
	}
	if coded.Code == retrytype.CodeUnavailable && retrytype.CodeOf(coded.Err) != "" {
		return CauseCode(coded.Err)
	}
	return coded.Code
}

// Misconfigured returns the error to show to a client if err is due to the setup of the database,
// and otherwise nil. Its outcome is Unknown, because an earlier request with the key may have run.
func Misconfigured(err error) *retrytype.Error {
	if CauseCode(err) != retrytype.CodeMisconfigured {
		return nil
	}
	return &retrytype.Error{
		Code:    retrytype.CodeMisconfigured,
		Message: "the database is not set up for this request",
		Hint:    "keep the idempotency key; the server's log names the grant, table or setting",
		Err:     err,
	}
}

// Incurable returns the error to show to a client if a transaction has rolled back with err and a
// retry would fail in the same way. Otherwise it returns nil.
func Incurable(err error) *retrytype.Error {
	public := &retrytype.Error{Code: retrytype.CodePermanent, Err: err}
	switch CauseCode(err) {
	case retrytype.CodeTooLarge:
		public.Message = "the transaction or its response exceeds a size limit, so it was rolled back"
		public.Hint = "the server must store less; its log names the limit"
	case retrytype.CodePermanent:
		public.Message = "the transaction cannot succeed and was rolled back"
		public.Hint = "the server's log has the cause"
	default:
		return Misconfigured(err)
	}
	return public
}
