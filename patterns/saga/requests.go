package saga

import (
	"errors"
	"strings"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Start is a request to create a saga.
type Start struct {
	// ID identifies the saga. It must not contain ':'.
	ID          retrytype.ID
	Name        string
	Fingerprint retrytype.Fingerprint
	Input       []byte
}

func (s Start) check() error {
	if s.ID == "" || strings.Contains(string(s.ID), ":") {
		return store.Invalid("saga: Start.ID is required and must not contain ':', the separator in the steps' idempotency keys")
	}
	if len(s.Input) > MaxInputBytes {
		return store.Invalid("saga: Start.Input exceeds MaxInputBytes")
	}
	return errors.Join(
		retrytype.CheckIDs("saga: Start.ID or Start.Name", string(s.ID), s.Name),
		retrytype.CheckText("saga: Start.Fingerprint", string(s.Fingerprint)),
	)
}
