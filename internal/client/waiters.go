package client

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/retrytype"
)

const (
	pollTick      = 100 * time.Millisecond
	maxPollStride = 16  // in ticks
	pollBatch     = 100 // DynamoDB reads at most this many items together
)

// waiters holds the calls of Ensure that wait for the requests of one operation. An outcome that this
// process stores wakes them directly. For the outcomes of other processes they share one poller, which
// runs only while a call is waiting.
type waiters struct {
	client *Client

	mu          sync.Mutex
	byID        map[retrytype.ID][]*waiter
	tick        int
	stopPolling func() // nil unless the poller runs
}

// waiter is one wait for one record.
type waiter struct {
	id    retrytype.ID
	woken context.Context
	wake  context.CancelFunc

	waiting bool // false while the caller is still reading or storing the record
	since   int  // the tick at which the wait began
}

// add registers a waiter, which the end of ctx wakes too. The caller must remove it.
func (ws *waiters) add(ctx context.Context, id retrytype.ID) *waiter {
	w := &waiter{id: id}
	w.woken, w.wake = worker.WithCancel(ctx, ws.client.config.Clock)

	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.byID == nil {
		ws.byID = map[retrytype.ID][]*waiter{}
	}
	ws.byID[id] = append(ws.byID[id], w)
	return w
}

func (ws *waiters) remove(w *waiter) {
	w.wake()

	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.byID[w.id] = slices.DeleteFunc(ws.byID[w.id], func(other *waiter) bool { return other == w })
	if len(ws.byID[w.id]) == 0 {
		delete(ws.byID, w.id)
	}
	if len(ws.byID) == 0 && ws.stopPolling != nil {
		ws.stopPolling()
		ws.stopPolling = nil
	}
}

// wait blocks until w is woken. waited is the number of ticks that its caller has waited before, and
// the result is the new total, so that a needless wake does not restart the backoff.
func (ws *waiters) wait(w *waiter, waited int) int {
	clock := ws.client.config.Clock

	ws.mu.Lock()
	w.waiting, w.since = true, ws.tick-waited
	if ws.stopPolling == nil {
		ws.stopPolling = worker.Repeat(context.Background(), clock, pollTick, ws.poll)
	}
	ws.mu.Unlock()

	clock.Wait(w.woken)

	ws.mu.Lock()
	defer ws.mu.Unlock()
	return ws.tick - w.since
}

// wake makes the waiters for a record read it again.
func (ws *waiters) wake(id retrytype.ID) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for _, w := range ws.byID[id] {
		w.wake()
	}
}

// poll reads the records that are due for that, and wakes the waiters of those that have ended or gone.
func (ws *waiters) poll(ctx context.Context) {
	for ids := range slices.Chunk(ws.nextTick(), pollBatch) {
		if ctx.Err() != nil {
			return
		}

		unfinished, err := ws.read(ids)
		if err != nil {
			ws.wakeAfterError(ids)
			continue
		}
		for i, id := range ids {
			if !unfinished[i] {
				ws.wake(id)
			}
		}
	}
}

// wakeAfterError wakes waiters whose records could not be read together. Each then reads its own record,
// and returns an error if that fails too.
//
// If even one record cannot be read, the database is probably down, and more reads would only add to
// its load. Then only that record's waiters are woken. They report the outage, and the others wait on.
func (ws *waiters) wakeAfterError(ids []retrytype.ID) {
	if len(ids) > 1 {
		if _, err := ws.read(ids[:1]); err != nil {
			ids = ids[:1]
		}
	}
	for _, id := range ids {
		ws.wake(id)
	}
}

// read is not canceled when the poller stops, because a driver closes the connection of a canceled query.
func (ws *waiters) read(ids []retrytype.ID) ([]bool, error) {
	ctx, cancel := ws.client.bound(context.Background())
	defer cancel()
	return engine.Unfinished(ctx, ws.client.db, ids)
}

// nextTick counts a tick, and returns the IDs of the records to read in it.
func (ws *waiters) nextTick() []retrytype.ID {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.tick++

	due := map[retrytype.ID]bool{}
	for id, list := range ws.byID { // order: the result is sorted
		for _, w := range list {
			if w.waiting && ws.tick%pollStride(ws.tick-w.since) == 0 {
				due[id] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(due))
}

// pollStride returns the number of ticks between the polls of a wait that has lasted for the given
// number. It is a power of two, so that waits which began at different times share their queries.
func pollStride(waited int) int {
	stride := 1
	for stride < maxPollStride && stride*8 <= waited {
		stride *= 2
	}
	return stride
}
