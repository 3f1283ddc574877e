package sqltable

// Redact returns an error that prints only text, in place of a server's message that can contain row
// values. The driver's error, cause, remains available through errors.As.
func Redact(text string, cause error) error { return redacted{text, cause} }

type redacted struct {
	text  string
	cause error
}

func (r redacted) Error() string { return r.text }
func (r redacted) Unwrap() error { return r.cause }
