package outbox

import (
	"context"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// Row is a stored event that has not been sent yet.
type Row struct {
	core.Event
	Installation core.InstallationID
	Owner        string // the service, or the subscription in [Queue]
	Slot         int    // the partition of its group; relays lease slots
	Seq          int64  // orders the events of a group
	Attempts     int    // recorded attempts since it was stored or redriven, plus the current one

	size      int       // of Body, which a scan may omit
	nextAt    time.Time // zero until an attempt has failed or the row was delivered
	lastError string
	receipt   string // of the current delivery from [Queue]
}

func (r *Row) same(other Row) bool { return r.ID == other.ID && r.Seq == other.Seq }

// identity is equal for rows that are the same.
func (r *Row) identity() string { return strconv.FormatInt(r.Seq, 10) + " " + r.ID }

// Store holds events until the queue has acknowledged them.
type Store interface {
	// Claim leases a batch to c.Relay. It holds a gapless prefix of each of its groups, and skips
	// groups whose first event is backing off. Two relays never hold the same group.
	Claim(ctx context.Context, c ClaimParams) ([]Row, error)

	// Finish records the outcome of a batch and releases its leases. A batch that is too large for
	// one transaction is split, in order. Rows whose lease was lost are left unchanged and returned.
	Finish(ctx context.Context, f FinishParams) (lost []Row, err error)

	// Redrive returns a dead letter to the front of its group with no attempts, and reports whether it existed.
	Redrive(ctx context.Context, r Redrive) (bool, error)

	// Stats counts events and dead letters.
	Stats(ctx context.Context) (Stats, error)

	// ListDeadLetters returns a page ordered by DeadLetteredAt and ID.
	ListDeadLetters(ctx context.Context, l ListDeadLetters) ([]DeadLetter, error)
}

// ClaimParams are the parameters of Store.Claim.
type ClaimParams struct {
	Relay  string // the lease token
	Now    time.Time
	Until  time.Time // end of the lease
	Limit  int
	Cursor *Cursor // advanced by the claim; optional
}

// FinishParams hold the outcome of a batch. Rows that appear only in Batch were not attempted.
type FinishParams struct {
	Relay       string
	Now         time.Time
	Batch       []Row
	Sent        []Row     // deleted
	Failed      []Failure // retried later
	DeadLetters []Failure // moved out of their groups

	keep []int // slots that stay leased for the rest of a split batch
}

// Failure is a row that was not sent.
type Failure struct {
	Row
	NextAt    time.Time // of the next attempt
	Reason    string
	Uncounted bool // this attempt is not added to Attempts
}

// Redrive holds the parameters of Store.Redrive.
type Redrive struct {
	EventID string // DeadLetter.Key
	Body    []byte // replaces the stored body unless it is nil
}

// Stats describes the backlog.
type Stats struct {
	Waiting     int64
	DeadLetters int64
	OldestAt    time.Time // Event.At of the oldest waiting event; zero if there is none
}

// DeadLetter is an event that is no longer retried until an operator redrives it.
type DeadLetter struct {
	Row
	Key            string // the event's ID, with a suffix if another dead letter has it
	Reason         string // the last error
	DeadLetteredAt time.Time
}

// ListDeadLetters selects a page of dead letters.
type ListDeadLetters struct {
	After DeadLetter // the last one of the previous page; zero for the first
	Limit int        // must be positive
}
