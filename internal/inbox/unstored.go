package inbox

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// An attempt whose row shows no end counts as a crash, and enough crashes dead-letter the message.
// So a process that fails to store the end of an attempt keeps it until the database takes it.

// maxUnstored limits the endings in memory. A database that takes no writes starts no attempts, so
// there is normally at most one for each worker.
const maxUnstored = 10_000

// An ending is the end of an attempt that the message's row does not show yet.
type ending struct {
	id       string
	leaseEnd time.Time // identifies the attempt
	at       time.Time
	cause    error // nil if the message was acknowledged, or is no longer this process's
}

// apply records the end of the attempt e in the message's failure row f, if f still shows that attempt
// as running. In any case it resets the count of consecutive crashes. It may be called more than once,
// and after later attempts have begun.
func (e *ending) apply(f *failure) {
	f.crashes = 0 // another replica may have counted this attempt as a crash
	if f.Owner != "" && f.Until.Equal(e.leaseEnd) {
		f.Release(e.at, e.at, e.cause)
	}
}

// unstored holds the endings that wait for the database.
type unstored struct {
	storing sync.Mutex // held by the one worker that stores them

	mu      sync.Mutex
	endings []*ending
}

func (u *unstored) all() []*ending {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Clone(u.endings)
}

func (u *unstored) add(e *ending) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.endings) == maxUnstored {
		u.endings = u.endings[1:]
	}
	u.endings = append(u.endings, e)
}

func (u *unstored) remove(e *ending) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.endings = slices.DeleteFunc(u.endings, func(other *ending) bool { return other == e })
}

// keepEnding remembers in memory that the current attempt at d has ended with cause, after a
// failure to store that. It is stored later. Otherwise the message's row would show the attempt as
// running, which counts as a crash.
func (r *round) keepEnding(d queue.Delivery, cause error) {
	if r.leaseEnd.IsZero() {
		return // a first delivery, whose start is not recorded
	}
	r.unstored.add(&ending{
		id:       r.records.failureID(d.Message),
		leaseEnd: r.leaseEnd,
		at:       r.config.Clock.Now(),
		cause:    cause,
	})
}

// storeEndings stores the ends of attempts that earlier writes have failed to record, so that they
// do not count as crashes. It stops at the first error, and leaves the rest to the next call. Only
// one worker does this at a time.
func (c *Consumer) storeEndings(ctx context.Context) {
	if !c.unstored.storing.TryLock() {
		return
	}
	defer c.unstored.storing.Unlock()

	for _, e := range c.unstored.all() {
		if err := c.storeEnding(ctx, e); err != nil {
			return
		}
		c.unstored.remove(e)
	}
}

func (c *Consumer) storeEnding(ctx context.Context, e *ending) error {
	ctx, cancel := c.withCallTimeout(ctx)
	defer cancel()

	key := c.records.failureKey(e.id)
	op := store.Op{Name: "inbox.end_attempt", Now: c.config.Clock.Now(), Reads: []store.Key{key}}
	op.Decide = func(tx *store.Tx) error {
		f := failures.Get(tx, key.Values()...)
		switch {
		case f == nil:
		case e.cause == nil && f.Until.Equal(e.leaseEnd): // no duplicate has been attempted since
			failures.Delete(tx, key.Values()...)
		default:
			e.apply(f)
			failures.Put(tx, f)
		}
		return nil
	}
	return c.records.DB.Update(ctx, op)
}
