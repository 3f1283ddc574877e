package saga

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// Store persists sagas. Each write is one transaction.
//
// An error with the outcome NotDone means that nothing was written. After any other, such as an
// unacknowledged COMMIT, the write may have committed. A lease or version mismatch is reported in
// the result, not as an error. Start and Save are safe to retry with the same arguments.
// Implementations must read from the primary and use the times passed in instead of their own
// clock.
type Store interface {
	// Start inserts a saga, unless one with the ID s.ID exists. The new saga is RUNNING, has version 1
	// and can be leased immediately. It returns the stored saga, whose name or fingerprint may differ
	// from those in s if it already existed.
	Start(ctx context.Context, s Start) (Record, error)
	// Lease grants l.Owner the lease on one unfinished, available saga and returns that saga, or nil
	// if there is none. The [Lease] type describes how the saga is selected.
	Lease(ctx context.Context, l Lease) (*Record, error)
	// Save writes a saga's progress. It returns false, and writes nothing, if the saga has finished
	// or its owner or version differs from s; see [Save].
	Save(ctx context.Context, s Save) (bool, error)
	// Read returns a saga, or nil if it does not exist.
	Read(ctx context.Context, id retryproof.ID) (*Record, error)
	// List lists sagas ordered by (CreatedAt, ID).
	List(ctx context.Context, q Query) ([]Record, error)
}

// Start is a request to create a saga.
type Start struct {
	// ID identifies the saga. It must not contain ':'.
	ID          retryproof.ID
	Name        string
	Fingerprint retryproof.Fingerprint
	Input       []byte
	Now         time.Time
}

// Lease is a request to lease the first saga, ordered by (NextAt, ID), that:
//   - has not finished and belongs to a definition listed in Names;
//   - is unleased or has an expired lease (Record.Until + ClockSkew < Now);
//   - is due (NextAt ≤ Now) or, if ID is set, has that ID.
//
// Leasing a saga sets its record's Owner and Until, increments Version and clears SavedBy. An
// unexpired lease cannot be acquired again, even by its own owner after a lost response.
type Lease struct {
	// Names lists the saga definitions that the requesting [Runner] can run. Other sagas are not
	// leased.
	Names []string
	// ID selects one saga. If empty, the first due saga is selected.
	ID retryproof.ID
	// Owner is a token that identifies the requested lease on the saga, and Until is when that lease
	// ends.
	Owner string
	Now   time.Time
	Until time.Time
	// ClockSkew is the grace period before an expired lease can be taken over.
	ClockSkew time.Duration
}

// Save is a request to write a saga's progress. It applies only if the saga is not final and Owner
// and Version match the stored saga, even if the lease has expired. It increments Version and sets
// SavedBy and UpdatedAt.
type Save struct {
	ID retryproof.ID
	// Owner is the token of the caller's lease on the saga, and Version is the saga's version as
	// the caller last saw it. The write is rejected unless both match the stored saga. Copy them
	// from the Record that was most recently leased or saved.
	Owner   string
	Version int64
	Now     time.Time
	// State, Log, Reason and NextAt replace the stored values.
	State  State
	Log    []Entry
	Reason string
	NextAt time.Time
	// Until is the new end of the owner's lease. If it is zero or State is final, the lease is
	// released.
	Until time.Time
}

// KeepsLease reports whether the [Runner] still holds the saga's lease once s has been written.
func (s Save) KeepsLease() bool { return !s.State.Final() && !s.Until.IsZero() }

// Query selects a page of sagas.
type Query struct {
	// State selects the sagas in that state. If empty, all unfinished sagas are selected.
	State State
	// After is the last record of the previous page. Only its CreatedAt and ID are used.
	After *Record
	Limit int
}

// Check returns an error if a field is missing or invalid. The error has CodeInvalid and the
// outcome NotDone (no effect).
func (s Start) Check() error {
	if s.ID == "" || s.Name == "" || s.Fingerprint == "" {
		return store.Invalid("saga: Start.ID, Start.Name and Start.Fingerprint are required")
	}
	if len(s.Input) > MaxInputBytes {
		return store.Invalid("saga: Start.Input exceeds MaxInputBytes")
	}
	return errors.Join(
		retryproof.CheckIDs("saga: Start.ID or Start.Name", string(s.ID), s.Name),
		retryproof.CheckText("saga: Start.Fingerprint", string(s.Fingerprint)),
	)
}

// Check returns an error if a field is missing or invalid. The error has CodeInvalid and the
// outcome NotDone (no effect).
func (l Lease) Check() error {
	if l.Owner == "" {
		return store.Invalid("saga: Lease.Owner is required")
	}
	if l.Until.Before(l.Now) {
		return store.Invalid("saga: Lease.Until must not be before Lease.Now")
	}
	return retryproof.CheckText("saga: Lease.Owner", l.Owner)
}

// Check returns an error if a field is missing or invalid. The error has CodeInvalid and the
// outcome NotDone (no effect).
func (s Save) Check() error {
	if s.ID == "" || s.Owner == "" {
		return store.Invalid("saga: Save.ID and Save.Owner are required")
	}

	switch s.State {
	case Running, Compensating, Completed, Compensated:
	default:
		return store.Invalid("saga: invalid Save.State")
	}

	for _, e := range s.Log {
		if err := retryproof.CheckText("saga: a text field of Save.Log", e.Step, e.Key, string(e.Code), e.Message); err != nil {
			return err
		}
	}
	return retryproof.CheckText("saga: Save.Owner or Save.Reason", s.Owner, s.Reason)
}
