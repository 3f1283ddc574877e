package stream

// This file lets one process at a time run a job, and fences the others.

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// renewLease extends this process's lease on the job once half of it has elapsed. Restores and
// recounts call it too, because they can outlast a lease; otherwise two processes would keep taking
// over from each other.
func (j *Job[R, E]) renewLease(ctx context.Context) error {
	now := j.config.Clock.Now()
	if j.last.leasedTo.Sub(now) > j.config.Lease/2 {
		return nil
	}
	return j.lease(ctx, now.Add(j.config.Lease), now)
}

// lease extends or releases this process's lease on the job by storing a new expiry time. It does
// not write a new checkpoint.
func (j *Job[R, E]) lease(ctx context.Context, to, now time.Time) error {
	next := j.last
	next.leasedTo = to
	err := j.db.Update(ctx, store.Op{
		Name:   "stream.lease",
		Now:    now,
		Reads:  []store.Key{checkpoints.At(store.S(next.job))},
		Decide: func(tx *store.Tx) error { return next.put(tx, next.tag) },
	})
	if err == nil {
		j.last = next
	}
	return err
}

var errRewound = retrytype.Reject(retrytype.CodeStateChanged,
	"stream: the database has lost the job's latest checkpoint; the job resumes from the stored one", nil)

// check returns an error unless this process still owns the job and the stored checkpoint has the
// given tag. A database restore or failover can lose a checkpoint, which leaves the state in memory
// ahead of the database.
func (p checkpoint) check(tx *store.Tx, tag Tag) error {
	switch current := checkpoints.Get(tx, store.S(p.job)); {
	case current == nil || current.generation != p.generation:
		return errReplaced
	case current.tag != tag:
		return errRewound
	}
	return nil
}

// put stores p as the job's latest checkpoint. It fails if another process has taken over the job
// or the stored checkpoint's tag is not previous.
func (p checkpoint) put(tx *store.Tx, previous Tag) error {
	if err := p.check(tx, previous); err != nil {
		return err
	}
	checkpoints.Put(tx, &p)
	return nil
}

// Fence returns an error that satisfies [Replaced] unless this process still owns the job and its
// last checkpoint is in the database. A source that keeps its events in the job's database must
// call Fence in the transaction that deletes them. Otherwise a failover could lose the checkpoint
// and keep the deletion.
func (j *Job[R, E]) Fence(tx *store.Tx) error { return j.last.check(tx, j.last.tag) }

// isHeld reports whether another process still holds the job's lease, whose stored expiry is to. If
// this process has seen the same expiry for longer than Config.Lease, the lease counts as expired.
// Otherwise a holder whose clock was far ahead could block the job for a long time.
func (j *Job[R, E]) isHeld(to, now time.Time) bool {
	if !to.Equal(j.foreignLease) {
		j.foreignLease, j.foreignLeaseSeenAt = to, now
	}
	return to.After(now) && now.Sub(j.foreignLeaseSeenAt) <= j.config.Lease
}
