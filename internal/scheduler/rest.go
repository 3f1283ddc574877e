package scheduler

// This file lets several turns share one sample of a backlog.
//
// Short attempts free their workers every millisecond or so, and a scan for each turn would read the
// same rows again and again. A stale sample is safe, because the claim checks each row.

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
)

const (
	// sampleLasts is how long turns use one sample, and so how long other tenants' new work can go unseen.
	sampleLasts = 100 * time.Millisecond

	maxPageSize = 256
)

// keepRest keeps the candidates of found that were not chosen for the next turns.
func (q *Queue[T]) keepRest(ctx context.Context, found sample, chosen []candidate) {
	// A partial sample may hide work that could start. And a caller that takes single steps expects each to
	// see the database as it is.
	if !found.backlog || found.partial || found.resumed || !worker.Loops(ctx) {
		q.pageSize = pageSize
		q.page, q.pageKeys = nil, nil
		return
	}
	q.pageKeys = found.keys // no scan runs until takeRest has dropped this sample

	started := make([]bool, len(found.keys))
	for _, c := range chosen {
		started[c.row] = true
	}
	found.candidates = slices.DeleteFunc(found.candidates, func(c candidate) bool { return started[c.row] })

	// A backlog that is held back, as by a circuit breaker, has no quick succession of turns.
	if len(found.candidates) < len(found.keys) {
		q.rest = found
	}
}

// takeRest returns what the last turn has left of its sample, if that is still of use. Otherwise it sizes
// the pages of the next scan, so that a sample is used up within sampleLasts.
func (q *Queue[T]) takeRest(now time.Time) (sample, bool) {
	rest := q.rest
	q.rest = sample{}

	switch {
	case now.Sub(rest.readAt).Abs() > sampleLasts:
		q.pageSize = max(q.pageSize/2, pageSize)
	case !q.areQuick(rest.candidates, now):
		q.pageSize = pageSize
	case len(rest.candidates) == 0:
		// Every turn sorts the whole sample, so it should not dwarf what one turn starts.
		q.pageSize = max(min(2*q.pageSize, 8*q.Concurrency, maxPageSize), pageSize)
		if size := q.pageSize * len(q.Table.Columns); len(q.page) < size {
			q.page = make([]store.Value, size)
		}
	default:
		q.wake.Expect(sampleLasts) // what has woken this turn may be work that only a scan can find
		return rest, true
	}
	return sample{}, false
}

// areQuick reports whether the latest attempts of the candidates' flows were short and successful. Work
// that is slow or failing needs a scan for each turn, which looks past it for work that can start.
func (q *Queue[T]) areQuick(candidates []candidate, now time.Time) bool {
	q.mu.Lock()
	defer q.mu.Unlock()

	for i, c := range candidates {
		if i > 0 && c.flow == candidates[i-1].flow {
			continue
		}
		own := q.load.flows[c.flow]
		if own == nil || q.load.destinations[c.destination] == nil || q.load.prefersNewest(c, now) {
			return false
		}
		if own.window.latency >= sampleLasts || now.Sub(own.window.succeededAt) >= sampleLasts {
			return false
		}
	}
	return true
}
