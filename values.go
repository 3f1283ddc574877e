package retryproof

import (
	"fmt"

	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/retrytype"
)

// Fingerprinter is implemented by a request's input type to choose which fields must match when an
// idempotency key is reused, for example to ignore a client timestamp. For other input types, the
// whole input is compared, apart from the order of fields and fields that are zero. Times are
// compared as instants, and a json.RawMessage by its content. If a zone matters, give it its own field.
//
// A value that encrypts itself with a random nonce is compared by all that it holds in memory. If that
// is more than its plaintext, it must implement Fingerprinter, even if it is only a field of the input.
type Fingerprinter interface {
	Fingerprint() retrytype.Fingerprint
}

func fingerprintOf[In any](in In) (retrytype.Fingerprint, error) {
	custom, ok := any(in).(Fingerprinter)
	if !ok {
		custom, ok = any(&in).(Fingerprinter)
	}
	if ok {
		f := custom.Fingerprint()
		return f, require(f.Version() > 0, "the input's Fingerprint method returned an invalid fingerprint; "+
			"build it with FingerprintOf")
	}

	if err := checkType[In]("input"); err != nil {
		return "", err
	}
	if _, err := encode("input", in); err != nil {
		return "", err
	}
	f, err := defaultFingerprint(in)
	if err != nil {
		return "", invalid("the input cannot be fingerprinted: %v", err)
	}
	return f, nil
}

func defaultFingerprint[In any](in In) (retrytype.Fingerprint, error) {
	if ofSaga, ok := any(in).(step.AnyInput); ok {
		return ofSaga.StepFingerprint()
	}

	if err := codec.CheckUntyped(in); err != nil {
		return "", err
	}
	data, err := codec.Canonical(in)
	if err != nil {
		return "", err
	}
	return retrytype.FingerprintOf(retrytype.Text("input", string(data))), nil
}

func checkType[T any](what string) error {
	if err := codec.Check[T](); err != nil {
		return invalid("the %s type cannot be stored: %v", what, err)
	}
	return nil
}

// maxValueBytes is the maximum size of an encoded request input, provider reply or result.
const maxValueBytes = codec.MaxBytes

func encode[T any](what string, v T) ([]byte, error) {
	data, err := codec.Encode(v)
	switch {
	case err != nil:
		return nil, retrytype.Reject(retrytype.CodeInvalid, "retryproof: cannot encode the "+what, err)
	case len(data) > maxValueBytes:
		return nil, retrytype.Reject(retrytype.CodeTooLarge, fmt.Sprintf("retryproof: the %s exceeds 16 MiB; store it elsewhere and use its ID", what), nil)
	}
	return data, nil
}

// decodeResult decodes the stored result of a request that has succeeded. Its errors have the
// outcome Done, because the request took effect even if its result is missing or unreadable.
func decodeResult[Out any](data []byte) (out Out, err error) {
	if data == nil {
		return out, &retrytype.Error{
			Outcome: retrytype.Done,
			Code:    retrytype.CodeResultExpired,
			Message: "the request succeeded, but its result is no longer stored",
		}
	}
	out, err = codec.Decode[Out](data)
	if err != nil {
		return out, &retrytype.Error{
			Outcome: retrytype.Done,
			Code:    retrytype.CodeUnavailable, // during a deploy, another replica may be able to read it
			Message: "the request succeeded, but this release cannot decode its stored result",
			Hint:    "retry with the same key",
			Err:     err,
		}
	}
	return out, nil
}
