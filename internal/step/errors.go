package step

import "github.com/retryproof/retryproof/retrytype"

// CodeCanceled is the code of the failure that ends a canceled step.
const CodeCanceled = "canceled"

// ErrLost describes a saga whose root is void, because it could not be rebuilt after a restore.
var ErrLost = &retrytype.Error{
	Code:    retrytype.CodeUnknown,
	Message: "the database has lost this saga, which may have taken effect",
	Hint:    "an operator must settle its conflict",
}

// ErrExpired describes a saga whose records have expired or were erased.
var ErrExpired = &retrytype.Error{
	Outcome: retrytype.Done,
	Code:    retrytype.CodeResultExpired,
	Message: "the saga has ended, and its state is no longer stored",
}

// TooLateError reports that a saga with the given status cannot be canceled.
type TooLateError struct{ Status string }

// Error returns how the saga has ended, or why it goes on.
func (e *TooLateError) Error() string {
	if e.Status == Running {
		return "the saga cannot be canceled: a call without an undo has succeeded"
	}
	return "the saga cannot be canceled: it has ended as " + e.Status
}

// Unwrap returns an error with the code [retrytype.CodeStateChanged].
func (e *TooLateError) Unwrap() error {
	return retrytype.Reject(retrytype.CodeStateChanged, e.Error(), nil)
}
