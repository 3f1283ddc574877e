package saga

import (
	"errors"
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

	// Steps names the steps that the saga needs. A release whose definition lacks one leaves the saga
	// to other replicas, instead of completing it without that step. [Runner.Start] sets it.
	Steps []string
}

// leaseRequest is a request to lease the first saga, ordered by (NextAt, ID), that:
//   - has not finished and is accepted by Check;
//   - is unleased or has an expired lease (Record.Until + ClockSkew < Now);
//   - is due (NextAt ≤ Now) or, if ID is set, has that ID.
//
// Leasing a saga sets its record's Owner and Until, increments Version and clears SavedBy. An
// unexpired lease cannot be acquired again, even by its own owner after a lost response.
type leaseRequest struct {
	// Check returns an error for a saga that the requesting [Runner] cannot run.
	Check func(*Record) error
	// ID selects one saga. If empty, the first due saga is selected.
	ID retrytype.ID
	// Owner is a token that identifies the requested lease on the saga, and Until is when that lease
	// ends.
	Owner string
	Now   time.Time
	Until time.Time
	// ClockSkew is the grace period before an expired lease can be taken over.
	ClockSkew time.Duration
}

// saveRequest is a request to write a saga's progress. It applies only if the saga is not final and Owner
// and Version match the stored saga, even if the lease has expired. It increments Version and sets
// SavedBy and UpdatedAt.
type saveRequest struct {
	ID retrytype.ID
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

// keepsLease reports whether the [Runner] still holds the saga's lease once s has been written.
func (s saveRequest) keepsLease() bool { return !s.State.Final() && !s.Until.IsZero() }

// Query selects a page of sagas.
type Query struct {
	// State selects the sagas in that state. If empty, all unfinished sagas are selected.
	State State
	// After is the last record of the previous page. Only its CreatedAt and ID are used.
	After *Record
	Limit int
}

func (s Start) check() error {
	if s.ID == "" || s.Name == "" || s.Fingerprint == "" {
		return store.Invalid("saga: Start.ID, Start.Name and Start.Fingerprint are required")
	}
	if len(s.Input) > MaxInputBytes {
		return store.Invalid("saga: Start.Input exceeds MaxInputBytes")
	}
	return errors.Join(
		retrytype.CheckIDs("saga: Start.ID or Start.Name", string(s.ID), s.Name),
		retrytype.CheckText("saga: Start.Fingerprint", string(s.Fingerprint)),
	)
}

func (l leaseRequest) check() error {
	if l.Owner == "" {
		return store.Invalid("saga: the lease has no owner")
	}
	if l.Until.Before(l.Now) {
		return store.Invalid("saga: the lease ends in the past")
	}
	return retrytype.CheckText("saga: the lease owner", l.Owner)
}

func (s saveRequest) check() error {
	if s.ID == "" || s.Owner == "" {
		return store.Invalid("saga: the write has no saga ID or lease owner")
	}

	switch s.State {
	case Running, Compensating, Completed, Compensated:
	default:
		return store.Invalid("saga: invalid state")
	}

	for _, e := range s.Log {
		if err := retrytype.CheckText("saga: a text field of the log", e.Step, e.Key, string(e.Code), e.Message); err != nil {
			return err
		}
	}
	return retrytype.CheckText("saga: the lease owner or the reason", s.Owner, s.Reason)
}
