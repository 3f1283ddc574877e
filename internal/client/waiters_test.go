package client_test

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// hintingDB records the hints that its process sends. Only the test delivers any.
type hintingDB struct {
	*apptest.FaultyDB
	reads, widestRead atomic.Int64
	hangs             atomic.Bool

	mu        sync.Mutex
	sent      []string
	receivers map[*func(string)]bool
}

// hintingRenderer returns another process, whose database passes hints.
func hintingRenderer(a *apptest.App, render renderFunc) (*renderer, *hintingDB) {
	app := a.Replica(apptest.SystemClock)
	db := &hintingDB{FaultyDB: app.Database, receivers: map[*func(string)]bool{}}

	var err error
	app.Client, err = retryproof.New(db, app.Config())
	a.Must(err)
	return newRenderer(app, render), db
}

func (db *hintingDB) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	db.reads.Add(1)
	db.widestRead.Store(max(db.widestRead.Load(), int64(len(keys))))
	if db.hangs.Load() {
		<-ctx.Done()
		return nil, store.Unavailable(ctx.Err())
	}
	return db.FaultyDB.Read(ctx, keys...)
}

func (db *hintingDB) SendHint(hint string) {
	db.mu.Lock()
	defer db.mu.Unlock()
	db.sent = append(db.sent, hint)
}

func (db *hintingDB) ReceiveHints(receive func(string)) (stop func()) {
	db.mu.Lock()
	defer db.mu.Unlock()
	db.receivers[&receive] = true

	return func() {
		db.mu.Lock()
		defer db.mu.Unlock()
		delete(db.receivers, &receive)
	}
}

func (db *hintingDB) listening() map[*func(string)]bool {
	db.mu.Lock()
	defer db.mu.Unlock()
	return maps.Clone(db.receivers)
}

func (db *hintingDB) deliver(hint string) {
	for receive := range db.listening() {
		(*receive)(hint)
	}
}

// lastRecordHint returns the latest hint that the process has sent about a record.
func (db *hintingDB) lastRecordHint() (last string) {
	db.mu.Lock()
	defer db.mu.Unlock()
	for _, hint := range db.sent {
		if strings.HasPrefix(hint, "record ") {
			last = hint
		}
	}
	return last
}

// readsIn returns how many reads the process makes while d passes.
func (db *hintingDB) readsIn(a *apptest.App, d time.Duration) int64 {
	before := db.reads.Load()
	a.Pass(d)
	return db.reads.Load() - before
}

// waitInBackground returns the channel for the error of a wait of up to an hour.
func (r *renderer) waitInBackground(id retrytype.ID) <-chan error {
	ended := make(chan error, 1)
	go func() { ended <- apptest.ErrOf(r.wait(id, time.Hour)) }()
	r.Pass(0)
	return ended
}

// longWait is long enough for the slowest polls, and ends just after one of them.
const longWait = 16*time.Second + time.Millisecond

func TestWait_HintEndsItWithoutAPoll(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		web, webDB := hintingRenderer(a, renderAfter(0))
		worker, workerDB := hintingRenderer(a, renderAfter(0))

		for name, hint := range map[string]func() string{
			"hint":         workerDB.lastRecordHint,
			"missed hints": func() string { return "" },
		} {
			id := web.start(name)
			first, second := web.waitInBackground(id), web.waitInBackground(id)
			a.Pass(longWait)
			apptest.Equal(a, "receivers of two waits", len(webDB.listening()), 1)

			worker.Drain()
			webDB.deliver(hint())
			a.Pass(0)
			apptest.Equal(a, "waits ended by the "+name, len(first)+len(second), 2)
			apptest.Equal(a, "receivers afterwards", len(webDB.listening()), 0)
		}
	})
}

func TestWait_HintBeforeACommitRestartsTheFastPolls(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		web, webDB := hintingRenderer(a, renderAfter(0))
		other, otherDB := hintingRenderer(a, renderAfter(0))
		id := web.start("k")
		other.Snapshot()() // it works on a copy of the database, only to show the record's hint
		other.Drain()
		hint := otherDB.lastRecordHint()

		web.waitInBackground(id)
		web.waitInBackground(web.start("keeps the poller running"))
		a.Pass(longWait)

		webDB.deliver(hint)
		a.Pass(0)
		apptest.Equal(a, "polls after a needless hint", webDB.readsIn(a, 500*time.Millisecond), 0)
		webDB.deliver("early-" + hint)
		a.Pass(0)
		apptest.Equal(a, "polls after an early hint", webDB.readsIn(a, 500*time.Millisecond), 5)
	})
}

func TestWait_PollsSlowDownAndEndWithTheLastWait(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		web, db := hintingRenderer(a, renderAfter(0))
		for _, key := range []string{"first", "second"} {
			ended := web.waitInBackground(web.start(key))
			apptest.Equal(a, "polls at first", db.readsIn(a, 500*time.Millisecond), 5)
			a.Pass(longWait)
			apptest.Equal(a, "polls of a long wait", db.readsIn(a, 16*time.Second), 10)

			web.Drain()
			a.Must(<-ended)
			apptest.Equal(a, "polls afterwards", db.readsIn(a, time.Minute), 0)
		}
	})
}

func TestWait_PollReadsEachRecordOnceInBoundedBatches(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		web, db := hintingRenderer(a, renderAfter(0))
		for i := range 101 {
			id := web.start(fmt.Sprint(i))
			web.waitInBackground(id)
			web.waitInBackground(id)
		}
		apptest.Equal(a, "reads of one poll", db.readsIn(a, 100*time.Millisecond), 2)
		apptest.Equal(a, "records of one read", db.widestRead.Load(), 100)
	})
}

func TestWait_FailingDatabaseIsNotAMissingRecord(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		web, db := hintingRenderer(a, renderAfter(0))
		id := web.start("k")
		earlier := web.waitInBackground(id)

		db.hangs.Store(true)
		began := time.Now()
		a.WantError(apptest.ErrOf(web.wait(id, time.Hour)), retrytype.Unknown, retrytype.CodeUnavailable)
		a.WantError(<-earlier, retrytype.Unknown, retrytype.CodeUnavailable)
		a.AtMost("seconds until both have ended", int64(time.Since(began).Seconds()), 60)
	})
}

func TestWait_ReportsARecordThatARestoreHasRemoved(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		web, _ := hintingRenderer(a, renderAfter(0))
		rewind := web.Snapshot()

		// Only the poller may rewind, because that must not race with its reads.
		var restoreNow atomic.Bool
		web.Database.Intercept = func(_ string, call func() error) error {
			if restoreNow.Swap(false) {
				rewind()
			}
			return call()
		}
		ended := web.waitInBackground(web.start("k"))

		restoreNow.Store(true)
		apptest.Equal(a, "code", retrytype.CodeOf(<-ended), retrytype.CodeNotFound)
	})
}

func TestWait_TrustsNoRecordUntilTheDatabaseIsChecked(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		web, worker := newRenderer(a, renderAfter(0)), newRenderer(a.Replica(apptest.SystemClock), renderAfter(0))
		restore.RequireCheck(web.Client, func(_ context.Context, lost bool) error {
			if lost {
				return apptest.ErrBoom
			}
			return nil
		})
		id := web.start("k")
		earlier := web.waitInBackground(id)

		a.Must(a.Control().Scheduler.Restore.MarkRestored(a.Context()))
		worker.Drain()
		a.WantError(<-earlier, retrytype.Unknown, retrytype.CodeUnavailable)
		a.WantError(apptest.ErrOf(web.wait(id, time.Hour)), retrytype.Unknown, retrytype.CodeUnavailable)
	})
}

func TestWait_FinishedWorkCostsOneRead(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		web, db := hintingRenderer(a, renderAfter(0))
		id := web.start("k")
		web.Drain()

		db.reads.Store(0)
		web.wantPicture(id, time.Second)
		apptest.Equal(a, "reads", db.reads.Load(), 1)
	})
}

func TestGiveUp_OnlyTheStoredRecordStopsACall(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		var stopped atomic.Bool
		worker, workerDB := hintingRenderer(a, func(ctx context.Context) (string, error) {
			defer stopped.Store(true)
			return renderUntilCanceled(ctx)
		})
		web, webDB := hintingRenderer(a, renderAfter(0))
		web.start("k")

		// A copy of the database sends the hint that a forger would.
		forger, forgerDB := hintingRenderer(a, renderAfter(0))
		forger.Snapshot()()
		forger.giveUp("k")

		var run sync.WaitGroup
		run.Go(worker.Drain)
		defer run.Wait()
		a.Pass(time.Millisecond)
		a.AtMost("polls for a stop", workerDB.readsIn(a, 16*time.Second), 10)

		workerDB.deliver(forgerDB.lastRecordHint())
		a.Pass(0)
		apptest.Equal(a, "stopped by a forged hint", stopped.Load(), false)

		web.giveUp("k")
		workerDB.deliver(webDB.lastRecordHint())
		a.Pass(0)
		apptest.Equal(a, "stopped", stopped.Load(), true)
		apptest.Equal(a, "receivers afterwards", len(workerDB.listening()), 0)
	})
}

func TestEnsure_RepeatOfALargeRequestDoesNotReadItsInput(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(a *apptest.App) {
		var reads atomic.Int64
		var err error
		a.Client, err = retryproof.New(inputReads{a.Database, &reads}, a.Config())
		a.Must(err)
		web := newRenderer(a, renderAfter(0))

		for range 2 {
			ctx, cancel := context.WithTimeout(a.Context(), time.Second)
			_, err = web.op.Ensure(ctx, scopeOf("k"), strings.Repeat("cat ", 25_000))
			cancel()
			a.WantError(err, retrytype.Unknown, retrytype.CodeInProgress)
		}
		apptest.Equal(a, "reads of the input", reads.Load(), 0)
	})
}
