package scheduler

// This file takes one turn of a queue. pace.go decides when.

import (
	"context"

	"github.com/retryproof/retryproof/store"
)

// RunOnce takes one turn: it starts as many attempts as the policy allows, and returns their number.
func (q *Queue[T]) RunOnce(ctx context.Context) (_ int, err error) {
	if !q.inTurn.CompareAndSwap(false, true) {
		return 0, nil
	}
	defer q.inTurn.Store(false)

	if q.Check != nil {
		if err := q.Check(ctx); err != nil {
			return 0, err
		}
	}
	q.abandonHung()
	if !q.awaitTurn(ctx) {
		return 0, nil
	}

	// Polls succeed while a database rejects only writes, and a turn may write before its claim.
	defer func() { q.noteFailure(err) }()

	timed, cancel := q.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()
	if err := q.recordLineage(timed); err != nil {
		return 0, err
	}

	found, err := q.findAndRefresh(timed)
	if err != nil {
		return 0, err
	}
	if len(found.candidates) > 0 {
		q.watchBacklog(timed, found.candidates)
		if q.waitsForPlace(ctx, found.candidates) {
			return 0, nil
		}

		paused, err := q.isPaused(timed)
		if err != nil || paused {
			return 0, err
		}
	}

	chosen, wait, unreserve := q.choose(found.candidates)
	defer unreserve()

	started, err := q.startAll(timed, chosen, found.keys)
	if err != nil {
		return 0, err
	}

	q.planNextTurn(found, len(chosen), started, wait)
	if started == len(chosen) { // otherwise another replica may have taken the rest too
		q.keepRest(ctx, found, chosen)
	}
	return started, nil
}

// startAll claims the chosen rows and starts their attempts. It returns how many it has started.
func (q *Queue[T]) startAll(ctx context.Context, chosen []candidate, found []store.Key) (int, error) {
	chosen, err := q.admit(ctx, chosen)
	if err != nil || len(chosen) == 0 {
		return 0, err
	}

	keys := make([]store.Key, len(chosen))
	unused := 0 // places
	for i, c := range chosen {
		keys[i] = found[c.row]
		if q.needsPlace(c) {
			unused++
		}
	}
	defer func() { q.share.giveBack(unused) }()

	rows, err := q.claim(ctx, chosen, keys)
	if err != nil {
		return 0, err
	}

	q.claimedAt = q.Clock.Now()
	started := 0
	for i, row := range rows {
		if row == nil {
			q.passOver(keys[i], q.Clock.Now())
			continue
		}

		if q.needsPlace(chosen[i]) {
			unused--
		}
		q.run(ctx, chosen[i], &keys[i], row)
		started++
	}
	return started, nil
}
