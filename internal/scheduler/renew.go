package scheduler

// This file is the task of a shared limit, which renews the places of this process and gives them back.
//
// Only a take raises a stored count, and the task does not lower a queue's count during its take. So the stored
// count is never below the number of running calls, unless it has expired.

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/store"
)

// renewPlacesEvery lets two renewals fail before the places expire.
const renewPlacesEvery = maxLease / 3

// step is one round of the limit's task. It returns 1 if it has freed places.
func (l *sharedLimit) step(ctx context.Context) (int, error) {
	defer l.offerIfDue()

	written, err := l.storeCounts(ctx)
	if err != nil {
		return 0, err
	}
	if written.freed > 0 {
		l.passOn(ctx, written)
	}
	return min(written.freed, 1), l.lookIfAsked(ctx)
}

// stepInShutdown replaces [sharedLimit.step] while the last calls go on. No queue takes places any more.
// After an error, the places expire.
func (l *sharedLimit) stepInShutdown(ctx context.Context) {
	if written, err := l.storeCounts(ctx); err == nil && written.freed > 0 {
		l.offer()
	}
}

// A count is what a share holds at the moment of a write.
type count struct {
	share         *share
	held, returns int
	taking        bool
}

// A write is the result of [sharedLimit.storeCounts].
type write struct {
	counts []count
	list   holders // as stored
	freed  int     // places
}

// storeCounts stores the places that this process holds, if they have decreased or need renewal.
func (l *sharedLimit) storeCounts(ctx context.Context) (write, error) {
	l.mu.Lock()
	shares := l.shares
	l.mu.Unlock()
	for _, s := range shares { // a queue without due work takes no turn, which would do this
		s.abandonHung()
	}

	now := l.Clock.Now()
	if len(l.countsToWrite(now)) == 0 {
		return write{}, nil
	}

	ctx, cancel := l.Clock.WithTimeout(ctx, renewPlacesEvery)
	defer cancel()

	// The counts are taken after the row has been read, so a delayed write cannot undo a later take.
	key := l.settingsKey(l.id())
	written, err := store.UpdateResult(ctx, store.Named(l.DB, "limit.renew"), now, func(tx *store.Tx) (write, error) {
		row := l.decode(l.id(), tx.Row(key))
		w := write{list: l.holdersOf(row, now), counts: l.countsToWrite(now)}
		for _, c := range w.counts {
			stored, places := w.list.of(c.share.id), c.held
			if c.taking { // the take may have stored places that held does not include yet
				places = max(places, stored)
			}
			w.freed += max(stored-places, 0)
			w.list = w.list.with(c.share.entry(places, now))
		}
		w.list.put(tx, row)
		return w, nil
	}, key)
	l.noteFailure(err)
	if err != nil {
		return write{}, err
	}

	l.noteWritten(written.counts, now)
	return written, nil
}

func (l *sharedLimit) id() queueID { return queueID{limitKind, l.name} }

// needsWrite reports whether the stored count is due for renewal, or too high. The caller holds limit.mu.
func (s *share) needsWrite(now time.Time) bool {
	// A renewal cannot wait for the end of a take, because a queue can be taking nearly all the time.
	if s.held > 0 && now.Sub(s.renewedAt).Abs() >= renewPlacesEvery {
		return true
	}
	return s.returns != s.stored && !s.taking
}

// countsToWrite returns the counts of the shares that need a write.
func (l *sharedLimit) countsToWrite(now time.Time) (counts []count) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, s := range l.shares {
		if s.needsWrite(now) {
			counts = append(counts, count{share: s, held: s.held, returns: s.returns, taking: s.taking})
		}
	}
	return counts
}

// noteWritten records that counts were stored at the given time.
func (l *sharedLimit) noteWritten(counts []count, at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, c := range counts {
		c.share.renewedAt, c.share.listedAt = at, at
		if !c.taking { // otherwise its returned places have only been renewed
			c.share.stored = c.returns
		}
	}
}
