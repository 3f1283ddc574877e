package client

import (
	"context"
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
	largeBatch    = 10  // each of these takes a query, and they share one timeout

	// longWait is the number of ticks after which a wait is polled at maxPollStride.
	longWait = 4 * maxPollStride
)

// waiters holds everything in a process that waits for a record to change: the calls of Ensure and Wait, and
// the attempts that can be stopped. A change that this process stores wakes them directly, and hints report
// those of other processes. Hints can be lost, so the waiters also share one poller.
//
// The poller and the receiver of hints run only while there is a waiter.
type waiters struct {
	client *Client

	mu          sync.Mutex
	byToken     map[string][]*waiter // see [tokenOf]
	tick        int
	stopPolling func() // nil unless the poller runs
	stopHints   func() // nil unless hints are received
}

// A target is a record to wait for.
type target struct {
	id    retrytype.ID
	large bool // see [engine.IsLarge]
}

func targetOf(id retrytype.ID, input []byte) target { return target{id, engine.IsLarge(input)} }

// waiter is one wait for one record.
type waiter struct {
	target
	token string
	woken context.Context
	wake  context.CancelFunc

	// awaits reports whether the unfinished record has what the waiter is waiting for. If it is nil, only the
	// record's end counts.
	awaits func(*engine.Record) bool

	waiting  bool // false while the caller is still reading or storing the record
	since    int  // the tick at which the wait began
	expected bool // a change has been announced before its commit
}

// add registers a waiter, which the end of ctx wakes too. The caller must remove it.
func (ws *waiters) add(ctx context.Context, t target, awaits func(*engine.Record) bool) *waiter {
	w := &waiter{target: t, token: tokenOf(t.id), awaits: awaits}
	w.woken, w.wake = worker.WithCancel(ctx, ws.client.config.Clock)

	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.byToken == nil {
		ws.byToken = map[string][]*waiter{}
	}
	ws.byToken[w.token] = append(ws.byToken[w.token], w)
	if ws.stopHints == nil {
		ws.stopHints = ws.client.receiveHints(ws.receive)
	}
	return w
}

func (ws *waiters) remove(w *waiter) {
	w.wake()

	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.byToken[w.token] = slices.DeleteFunc(ws.byToken[w.token], func(other *waiter) bool { return other == w })
	if len(ws.byToken[w.token]) == 0 {
		delete(ws.byToken, w.token)
	}
	if len(ws.byToken) > 0 {
		return
	}

	ws.stopHints()
	ws.stopHints = nil
	if ws.stopPolling != nil {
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
		ws.stopPolling = worker.Repeat(context.Background(), clock, ws.tickLength(), ws.poll)
	}
	ws.mu.Unlock()

	clock.Wait(w.woken)

	ws.mu.Lock()
	defer ws.mu.Unlock()
	if w.expected { // only a poll can see that commit, so start again with the shortest pause
		return 0
	}
	return ws.tick - w.since
}

// receive makes the waiters that a hint concerns read their records again.
func (ws *waiters) receive(kind hintKind, token string) {
	switch kind {
	case hintsMissed:
		ws.client.config.Clock.Go(func() { ws.check(context.Background(), ws.allBatches()) })

	case hintRecord, hintEarlyRecord:
		ws.mu.Lock()
		defer ws.mu.Unlock()
		for _, w := range ws.byToken[token] {
			w.expected = kind == hintEarlyRecord
			w.wake()
		}

	default: // it is for the background tasks
	}
}

// wake makes the waiters in this process read the record id again.
func (ws *waiters) wake(id retrytype.ID) { ws.receive(hintRecord, tokenOf(id)) }

func (ws *waiters) poll(ctx context.Context) { ws.check(ctx, ws.nextTick()) }

// check reads records, and wakes the waiters of those that have ended, gone or changed as they await.
func (ws *waiters) check(ctx context.Context, batches []batch) {
	for _, b := range batches {
		if ctx.Err() != nil {
			return
		}

		records, err := ws.read(b)
		if err != nil {
			ws.wakeAfterError(b)
			continue
		}
		for i, id := range b.ids {
			ws.wakeIfChanged(id, records[i])
		}
	}
}

// wakeIfChanged wakes the waiters that need to see rec, which is nil if the record id is gone.
func (ws *waiters) wakeIfChanged(id retrytype.ID, rec *engine.Record) {
	ended := rec == nil || rec.State.Final()

	ws.mu.Lock()
	defer ws.mu.Unlock()
	for _, w := range ws.byToken[tokenOf(id)] {
		awaited := !ended && w.awaits != nil && w.awaits(rec)
		if ended || awaited {
			w.wake()
		}
	}
}

// wakeAfterError wakes waiters whose records could not be read together. Each then reads its own record,
// and returns an error if that fails too.
//
// If even one record cannot be read, the database is probably down, and more reads would only add to
// its load. Then only that record's waiters are woken. They report the outage, and the others wait on.
func (ws *waiters) wakeAfterError(b batch) {
	ids := b.ids
	if len(ids) > 1 {
		if _, err := ws.read(batch{ids: ids[:1], large: b.large}); err != nil {
			ids = ids[:1]
		}
	}
	for _, id := range ids {
		ws.wake(id)
	}
}

// read is not canceled when the poller stops, because a driver closes the connection of a canceled query.
func (ws *waiters) read(b batch) ([]*engine.Record, error) {
	ctx, cancel := ws.client.bound(context.Background())
	defer cancel()
	return engine.ReadRecords(ctx, engine.ForPolls(ws.client.db, b.large), b.ids)
}

// nextTick counts a tick, and returns the records to read in it.
func (ws *waiters) nextTick() []batch {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.tick++
	return ws.batches(func(w *waiter) bool { return w.waiting && ws.tick%ws.pollStride(ws.tick-w.since) == 0 })
}

func (ws *waiters) allBatches() []batch {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	return ws.batches(func(*waiter) bool { return true })
}

// A batch is the records of one read.
type batch struct {
	ids   []retrytype.ID
	large bool
}

// batches returns the records that have a selected waiter, with the small ones first. The caller holds ws.mu.
func (ws *waiters) batches(selected func(*waiter) bool) (all []batch) {
	var small, large []retrytype.ID
	for _, list := range ws.byToken { // order: the result is sorted
		for _, w := range list {
			switch {
			case !selected(w):
			case w.large:
				large = append(large, w.id)
			default:
				small = append(small, w.id)
			}
		}
	}
	slices.Sort(small)
	slices.Sort(large)

	for ids := range slices.Chunk(slices.Compact(small), pollBatch) {
		all = append(all, batch{ids: ids})
	}
	for ids := range slices.Chunk(slices.Compact(large), largeBatch) {
		all = append(all, batch{ids: ids, large: true})
	}
	return all
}

func (ws *waiters) tickLength() time.Duration { return min(pollTick, ws.client.config.PollInterval) }

// pollStride returns the number of ticks between the polls of a wait that has lasted for the given
// number. It is a power of two, so that waits which began at different times share their queries.
func (ws *waiters) pollStride(waited int) int {
	longest := maxPollStride
	if interval := ws.client.config.PollInterval; interval < time.Second { // below the default
		longest = int(interval / ws.tickLength())
	}

	stride := 1
	for 2*stride <= longest && stride*8 <= waited {
		stride *= 2
	}
	return stride
}
