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
	Owner        string // name of the publishing service or, in a [Queue], of the subscription
	Slot         int    // outbox partition, a hash of Group; relays lease whole partitions
	Seq          int64  // sequence number that orders the events of a group
	Attempts     int    // send attempts since the event was stored or redriven, including the current one

	size      int       // length of Body in bytes; known even if a scan omitted Body
	nextAt    time.Time // when the row is due again; zero until a send fails or [Queue] delivers it
	lastError string
	receipt   string // token of the row's current delivery from a [Queue]
}

func (r *Row) same(other Row) bool { return r.ID == other.ID && r.Seq == other.Seq }

// identity returns a string that identifies the stored event by its sequence number and ID.
func (r *Row) identity() string { return strconv.FormatInt(r.Seq, 10) + " " + r.ID }

// Store holds events until the queue has acknowledged them.
type Store interface {
	// Claim leases a batch of due events to c.Relay. The batch holds the oldest events of each of its
	// ordering groups, without gaps, and skips groups whose first event is waiting for a retry. Two
	// relays never hold the same group.
	Claim(ctx context.Context, c ClaimParams) ([]Row, error)

	// Finish records the outcome of a batch and releases its leases. A batch that is too large for
	// one transaction is split, in order. Rows whose lease was lost are left unchanged and returned.
	Finish(ctx context.Context, f FinishParams) (lost []Row, err error)

	// Redrive moves a dead letter back to the front of its ordering group and resets its attempts. It
	// reports whether the dead letter existed.
	Redrive(ctx context.Context, r Redrive) (bool, error)

	// Stats counts events and dead letters.
	Stats(ctx context.Context) (Stats, error)

	// ListDeadLetters returns one page of dead letters, ordered by DeadLetteredAt and ID.
	ListDeadLetters(ctx context.Context, l ListDeadLetters) ([]DeadLetter, error)
}

// ClaimParams are the parameters of Store.Claim.
type ClaimParams struct {
	Relay  string // unique token that identifies the holder of the lease
	Now    time.Time
	Until  time.Time // when the lease on the claimed events ends
	Limit  int
	Cursor *Cursor // where to resume scanning; Claim advances it; optional
}

// FinishParams hold the outcome of a batch. Rows that appear only in Batch were not attempted.
type FinishParams struct {
	Relay       string
	Now         time.Time
	Batch       []Row
	Sent        []Row     // events that the queue acknowledged, to be deleted
	Failed      []Failure // events that stay in the outbox for a retry
	DeadLetters []Failure // events to move to the dead letter table

	keep []int // outbox partitions that stay leased until the rest of a split batch is recorded
}

// Failure describes a failed attempt to send an event.
type Failure struct {
	Row
	NextAt    time.Time // when the event may be retried
	Reason    string
	Uncounted bool // the queue was unavailable, so this attempt is not added to Attempts
}

// Redrive holds the parameters of Store.Redrive.
type Redrive struct {
	EventID string // the Key of the [DeadLetter] to redrive
	Body    []byte // replaces the stored body unless it is nil
}

// Stats describes the unsent events and dead letters in an outbox.
type Stats struct {
	Waiting     int64
	DeadLetters int64
	OldestAt    time.Time // Event.At of the oldest waiting event; zero if there is none
}

// DeadLetter is an event that is no longer retried until an operator redrives it.
type DeadLetter struct {
	Row
	Key            string // the event's ID, plus a suffix if another dead letter has the same ID
	Reason         string // the error of the last send attempt
	DeadLetteredAt time.Time
}

// ListDeadLetters selects a page of dead letters.
type ListDeadLetters struct {
	After DeadLetter // the last dead letter of the previous page; zero for the first page
	Limit int        // maximum number of dead letters to return; must be positive
}
