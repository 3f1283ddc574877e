package sqltable

import "github.com/retryproof/retryproof/retrytype"

// Reject is like retrytype.Reject, but the error has a hint instead of a cause.
func Reject(code retrytype.Code, message, hint string) error {
	return &retrytype.Error{Outcome: retrytype.NotDone, Code: code, Message: message, Hint: hint}
}

// Misuse returns a permanent error with a hint, for a mistake in the application or its database.
func Misuse(message, hint string) error { return Reject(retrytype.CodePermanent, message, hint) }

// Misconfigured returns the error for a mistake in the database's setup. hint names what to change,
// and cause may be nil.
func Misconfigured(message, hint string, cause error) error {
	return &retrytype.Error{
		Outcome: retrytype.NotDone,
		Code:    retrytype.CodeMisconfigured,
		Message: message,
		Hint:    hint,
		Err:     cause,
	}
}

// Redact returns an error that prints only text, in place of a server's message that can contain row
// values. The driver's error, cause, remains available through errors.As.
func Redact(text string, cause error) error { return redacted{text, cause} }

type redacted struct {
	text  string
	cause error
}

func (r redacted) Error() string { return r.text }
func (r redacted) Unwrap() error { return r.cause }
