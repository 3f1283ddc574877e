package sequence

import (
	"context"
	"math"
	"sync"

	"github.com/retryproof/retryproof/retrytype"
)

// Journal stores the highest version number that each of a device's counters has issued, so that
// numbering continues after a restart.
type Journal interface {
	// Load returns the highest number issued by a counter, or 0.
	Load(ctx context.Context, id CounterID) (int64, error)
	// Advance raises a counter from one value to a higher one. It returns true once the new value
	// is durable, and false if the counter is no longer at from. After an error, the counter may or
	// may not have been raised.
	Advance(ctx context.Context, id CounterID, from, to int64) (bool, error)
}

// Counter issues version numbers on a device. It is safe for concurrent use, also across processes
// if its journal is.
//
// Take one number per action, before the first send. Store it with the idempotency key and send
// both on every retry.
type Counter struct {
	journal Journal
	id      CounterID
}

// NewCounter returns the counter with the given ID, stored in journal.
func NewCounter(journal Journal, id CounterID) (*Counter, error) {
	if err := id.validate(); err != nil {
		return nil, err
	}
	return &Counter{journal: journal, id: id}, nil
}

// Next returns the next version number. It stores the number in the counter's [Journal] first, so
// that it is never issued again.
func (c *Counter) Next(ctx context.Context) (int64, error) {
	for {
		current, err := c.journal.Load(ctx, c.id)
		if err != nil {
			return 0, err
		}
		if current == math.MaxInt64 {
			return 0, retrytype.Reject(retrytype.CodePermanent,
				"sequence: the counter has reached its maximum value", nil)
		}

		took, err := c.journal.Advance(ctx, c.id, current, current+1)
		if err != nil {
			return 0, err
		}
		if took {
			return current + 1, nil
		}
	}
}

// Restore repairs a counter whose stored value the app has lost. It raises the counter to at least
// accepted, the highest version that the server has applied (see [Records.Last]). Call it before the
// first action of a newly installed app, and when the server reports a new action as Stale or
// Mismatch.
func (c *Counter) Restore(ctx context.Context, accepted int64) error {
	for {
		current, err := c.journal.Load(ctx, c.id)
		if err != nil || current >= accepted {
			return err
		}
		done, err := c.journal.Advance(ctx, c.id, current, accepted)
		if err != nil || done {
			return err
		}
	}
}

// MemoryJournal is an in-memory [Journal] for tests and for apps that restore their counter from
// the server on every start. The zero value is ready to use.
type MemoryJournal struct {
	mu    sync.Mutex
	taken map[CounterID]int64
}

var _ Journal = (*MemoryJournal)(nil)

// Load implements [Journal]: it returns the highest number that the counter has issued, or 0.
func (j *MemoryJournal) Load(_ context.Context, id CounterID) (int64, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.taken[id], nil
}

// Advance implements [Journal]: it raises the counter in memory, and returns false unless the
// counter is at from and to is higher.
func (j *MemoryJournal) Advance(_ context.Context, id CounterID, from, to int64) (bool, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.taken[id] != from || to <= from {
		return false, nil
	}
	if j.taken == nil {
		j.taken = map[CounterID]int64{}
	}
	j.taken[id] = to
	return true, nil
}
