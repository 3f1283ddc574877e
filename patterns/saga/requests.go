package saga

import (
	"errors"
	"strings"
	"time"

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
	Now         time.Time
}

// Query selects a page of sagas.
type Query struct {
	// State selects the sagas in that state. If empty, all unfinished sagas are selected.
	State State
	// After is the last record of the previous page. Only its CreatedAt and ID are used.
	After *Record
	Limit int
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
