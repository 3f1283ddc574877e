package outbox

import (
	"context"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
)

// Row is a stored event that has not been sent yet.
type Row struct {
	core.Event
	Installation retrytype.InstallationID
	Owner        string // the publishing service's name; in a [Queue] table, the subscription's name
	Slot         int    // outbox partition, hashed from the event's ordering group
	Seq          int64  // position of the event in its ordering group; lower numbers are sent first

	// Attempts counts the sends since the event was stored or redriven, including the current one but
	// not those that found the queue unavailable. In a [Queue] table, it counts deliveries.
	Attempts int

	size      int       // length of Body in bytes; known even if a scan omitted Body
	nextAt    time.Time // earliest retry time; zero until a send fails or [Queue] delivers the row
	lastError string
	receipt   string // identifies the latest delivery of the row to a [Queue] consumer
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

	// Finish records which events of a claimed batch were sent or failed, and releases the batch's
	// leases. A batch that is too large for one transaction is recorded in several, in order. Rows
	// whose lease the relay no longer holds are left unchanged and returned as lost.
	Finish(ctx context.Context, f FinishParams) (lost []Row, err error)

	// Redrive moves a dead letter back to the front of its ordering group and resets its attempts. It
	// reports whether the dead letter existed.
	Redrive(ctx context.Context, r Redrive) (bool, error)

	// Stats counts events and dead letters.
	Stats(ctx context.Context) (Stats, error)

	// ListDeadLetters returns one page of dead letters, ordered by DeadLetteredAt and Key.
	ListDeadLetters(ctx context.Context, l ListDeadLetters) ([]DeadLetter, error)
}

// ClaimParams are the parameters of Store.Claim.
type ClaimParams struct {
	Relay  string // unique token that identifies the holder of the lease
	Now    time.Time
	Until  time.Time // when the lease on the claimed events ends
	Limit  int
	Cursor *Cursor // optional outbox position at which Claim resumes its scan; Claim updates it
}

// FinishParams tell Store.Finish the outcome of sending a batch of events. An event that is in
// Batch but not in Sent, Failed or DeadLetters was not attempted.
type FinishParams struct {
	Relay       string
	Now         time.Time
	Batch       []Row
	Sent        []Row     // events that the queue acknowledged, to be deleted
	Failed      []Failure // events that stay in the outbox for a retry
	DeadLetters []Failure // events to move to the dead letter table

	keep []int // partitions to keep leased because a later transaction records more of this batch
}

// Failure describes a failed attempt to send an event.
type Failure struct {
	Row
	NextAt    time.Time // when the event may be retried
	Reason    string
	Uncounted bool // the queue was down, so this failure is not counted in Row.Attempts
}

// Redrive holds the parameters of Store.Redrive.
type Redrive struct {
	EventID string // selects the dead letter to retry, by its DeadLetter.Key
	Body    []byte // replaces the stored body unless it is nil
}

// Stats describes the unsent events and dead letters in an outbox.
type Stats struct {
	Waiting     int64
	DeadLetters int64
	OldestAt    time.Time // timestamp of the oldest unsent event; zero if there is none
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
