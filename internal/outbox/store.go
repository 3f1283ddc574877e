package outbox

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// Row is a stored event that has not been sent yet.
type Row struct {
	core.Event
	// Installation is the id of the ledger that holds it: the store gives it with every row.
	Installation core.InstallationID
	// Slot is the share of all groups that this one is in. A lease is on slots.
	Slot int
	// Seq orders the events of a group.
	Seq int64
	// Attempts counts the tries since it was stored or redriven, this one included, as far as
	// somebody wrote down how they ended.
	Attempts int
}

// same reports whether two are one stored row.
func (r Row) same(other Row) bool { return r.ID == other.ID && r.Seq == other.Seq }

// Store keeps the outbox: events that the effects' own transactions have stored with Publish,
// each until the queue has it. No position is kept: a row is there until it is deleted, so that
// one whose transaction commits late is not skipped, before or after a dump and restore.
type Store interface {
	// Claim leases a batch to c.Relay: rows of some groups, each group from its head on without a
	// gap. A group waits as a whole while its head waits for its next try. Two relays that claim
	// at once never share a group. The batch is empty when there is nothing to send.
	Claim(ctx context.Context, c ClaimParams) ([]Row, error)
	// Finish writes down what became of a batch and gives its leases back, in one transaction or,
	// where that holds too few rows, in several, the head of each group first. It returns the rows
	// of slots that are another relay's by now: with them nothing happened.
	Finish(ctx context.Context, f FinishParams) (lost []Row, err error)
	// Redrive puts a parked row back to its place as if it had never been tried. It gets another
	// body when one is given. False when no row of this id is parked.
	Redrive(ctx context.Context, r Redrive) (bool, error)
	// Stats counts rows.
	Stats(ctx context.Context) (Stats, error)
	// ListDeadLetters lists parked rows ordered by (DeadLetteredAt, ID).
	ListDeadLetters(ctx context.Context, l ListDeadLetters) ([]Parked, error)
}

// ClaimParams ask for a batch.
type ClaimParams struct {
	// Relay is the token of the relay that asks.
	Relay string
	Now   time.Time
	// Until is the end of the lease.
	Until time.Time
	Limit int
	// After is where to look first: behind the group of this row, the last of the batch before, so
	// that all have their turn. Defaults to the start.
	After Row
}

// FinishParams say what became of a batch. Rows that it does not name were not tried.
type FinishParams struct {
	Relay string
	Now   time.Time
	// Batch are the rows that were claimed.
	Batch []Row
	// Sent rows are deleted: the queue has them.
	Sent []Row
	// Failed rows wait for their next try.
	Failed []Failure
	// Parked rows are parked for a person. They do not hold back their groups.
	Parked []Failure
	// keep are slots whose lease stays: more of the batch follows.
	keep []int
}

// Failure is a row that was not sent.
type Failure struct {
	Row
	// NextAt is when to try again.
	NextAt time.Time
	Reason string
	// Uncounted leaves this try out of Attempts.
	Uncounted bool
}

// Redrive puts a parked row back.
type Redrive struct {
	EventID string
	Now     time.Time
	// Body replaces the stored body when it is not nil.
	Body []byte
}

// Stats counts the outbox.
type Stats struct {
	// Waiting rows are neither sent nor parked.
	Waiting int64
	// Parked rows wait for a person.
	Parked int64
	// OldestAt is the event time of the oldest waiting row, zero when none waits. Its age is how
	// long a failing head holds back its group.
	OldestAt time.Time
}

// Parked is a row that was parked, for a person.
type Parked struct {
	Row
	// Reason is why it was parked.
	Reason         string
	DeadLetteredAt time.Time
}

// ListDeadLetters asks for a page of parked rows.
type ListDeadLetters struct {
	// After continues behind a row: what is listed is greater than its (DeadLetteredAt, ID). The zero
	// Parked begins at the start.
	After Parked
	// Limit is how many at most, greater than 0.
	Limit int
}
