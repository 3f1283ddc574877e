package retryproof_test

// These tests use the fixtures of backlog_test.go.

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// inBothOrders runs f with each order of two tenants' lanes.
func inBothOrders(t *testing.T, f func(t *testing.T, hog, other string)) {
	t.Parallel()
	for hog, other := range map[string]string{"a": "b", "b": "a"} {
		t.Run(hog, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { f(t, hog, other) })
		})
	}
}

func TestRate_TenantsTakeTurns(t *testing.T) {
	inBothOrders(t, func(t *testing.T, hog, other string) {
		p := &provider{}
		w := newWorker(t, memory.New(), p, func(op *mailOperation) { op.Recovery.Rate = 2 })
		w.start(200, hog, "")
		for i := range 10 {
			w.start(1, other, fmt.Sprint(i))
		}
		w.run()

		elapse(11 * time.Second)
		p.with(func() {
			equal(t, "finished for the other tenant", len(p.doneAt)-1, 10)
			equal(t, "calls beyond the rate", max(p.calls-23, 0), 0)
		})
	})
}

func TestRate_OldestGoesFirst(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := &provider{}
		w := newWorker(t, memory.New(), p, func(op *mailOperation) { op.Recovery.Rate = 2 })
		for i := range 40 {
			w.start(1, "a", fmt.Sprint(i))
			elapse(time.Millisecond)
		}
		w.run()

		elapse(11 * time.Second)
		p.with(func() {
			for i := range 20 {
				equal(t, fmt.Sprint("unfinished ", i), p.doneAt[fmt.Sprint(i)].IsZero(), false)
			}
		})
	})
}

func TestBreaker_HangingProbeDelaysNoOtherTenant(t *testing.T) {
	inBothOrders(t, func(t *testing.T, hog, other string) {
		p := &provider{}
		w := newWorker(t, memory.New(), p)
		w.start(100, hog, "hangs")
		w.run()

		elapse(13 * time.Second)
		w.wantDone(p, other, 5*time.Second)
	})
}

func TestBacklog_LastLaneIsSeenBehindShortBacklog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := &provider{}
		w := newWorker(t, memory.New(), p, func(op *mailOperation) { op.Timeout = time.Minute })
		w.start(8+28, "a", "hangs")
		w.start(10, "a", "hangs", retryproof.At(time.Now().Add(5*time.Second)))
		w.run().wantDone(p, "b", 11*time.Second, retryproof.At(time.Now().Add(6*time.Second)))
	})
}

func TestBreaker_ExpiryDoesNotCloseIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := &provider{down: true}
		w := newWorker(t, memory.New(), p)
		w.start(500, "a", "")
		w.run()

		for range 6 {
			elapse(10 * time.Second)
			w.start(1, "b", "", retryproof.GiveUpAt(time.Now()))
		}
		p.with(func() { equal(t, "calls beyond one per second", max(p.calls-80, 0), 0) })
	})
}

func TestStart_AfterIdleFailoverIsCalled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := &provider{}
		w := newWorker(t, memory.New(), p, func(op *mailOperation) { op.Repeat = retryproof.Never() })
		w.db.timeline.Store(1)
		w.run()
		elapse(time.Minute)

		w.db.timeline.Store(2)
		elapse(time.Minute)
		w.wantDone(p, "a", 5*time.Second, retryproof.At(time.Now().Add(time.Millisecond)))
	})
}

func TestStart_TimedOutClaimStillCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := &provider{}
		w := newWorker(t, memory.New(), p, func(op *mailOperation) { op.Repeat = retryproof.Never() })
		w.db.intercept = func(name string, call func() error) error {
			if err := call(); err != nil || name != "operation.claim" {
				return err
			}
			elapse(11 * time.Second)
			return store.Unconfirmed(errBoom)
		}
		w.run().wantDone(p, "a", time.Minute)
	})
}

// count returns how many of a tenant's operations are in a state.
func (w *worker) count(tenant string, state retrytype.State) (n int) {
	for key := range w.keys {
		record, _ := w.op.Get(w.Context(), w.op.ID(retrytype.Scope{Caller: tenant, Key: retrytype.Key(fmt.Sprint(key + 1))}))
		if record.State == state {
			n++
		}
	}
	return n
}

func TestStart_ResultOutlastsDatabaseOutage(t *testing.T) {
	t.Parallel()
	for _, outage := range []time.Duration{time.Second, 20 * time.Second} { // the second outlasts the lease
		synctest.Test(t, func(t *testing.T) {
			p, from := &provider{}, time.Now().Add(latency/2)
			w := newWorker(t, memory.New(), p, func(op *mailOperation) { op.Repeat = retryproof.Never() })
			w.db.intercept = func(_ string, call func() error) error {
				if since := time.Since(from); since > 0 && since < outage {
					return store.Unavailable(errBoom)
				}
				return call()
			}
			w.start(20, "a", "")
			w.run()

			elapse(time.Minute)
			equal(t, "succeeded", w.count("a", retrytype.StateSucceeded), 20)
			p.with(func() { equal(t, "calls", p.calls, 20) })
		})
	}
}

// smallDB limits the size of a transaction, as DynamoDB does.
type smallDB struct{ store.DB }

func (d smallDB) Update(ctx context.Context, op store.Op) error {
	if op.Name == "operation.claim" && len(op.Reads) > 3 {
		return store.TooLarge("too many large rows")
	}
	return d.DB.Update(ctx, op)
}

func TestClaim_ShrinksIfTooLarge(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, p := memory.New(), &provider{}
		w := newWorker(t, db, p)
		w.client.Control().Scheduler.DB = smallDB{db}
		w.start(50, "a", "")
		w.run()

		elapse(2 * time.Second)
		equal(t, "succeeded", w.count("a", retrytype.StateSucceeded), 50)
	})
}

func TestStart_ShutdownDuringClaimCallsNothing(t *testing.T) {
	t.Parallel()
	for _, direct := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			p := &provider{}
			w := newWorker(t, memory.New(), p)
			w.start(1, "a", "hangs")

			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			w.db.intercept = func(name string, call func() error) error {
				if name == "operation.claim" {
					defer elapse(time.Millisecond)
					defer cancel()
				}
				return call()
			}
			if direct {
				for _, task := range w.client.Tasks() {
					_, _ = task.RunOnce(ctx)
				}
			} else {
				equal(t, "error", w.client.Run(ctx), nil)
			}

			equal(t, "calls", p.calls, 0)
			equal(t, "scheduled", w.count("a", retrytype.StateScheduled), 1)
		})
	}
}

func TestRate_ExpiryDoesNotUseIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := &provider{}
		w := newWorker(t, memory.New(), p, func(op *mailOperation) { op.Recovery.Rate = 2 })
		w.start(200, "a", "", retryproof.GiveUpAt(time.Now().Add(time.Second)))
		w.run()

		elapse(time.Second)
		w.wantDone(p, "a", 5*time.Second)
	})
}

// lockedDB behaves like SKIP LOCKED while another transaction holds every due row.
type lockedDB struct {
	store.DB
	claims atomic.Int64
}

func (d *lockedDB) Update(ctx context.Context, op store.Op) error {
	if op.SkipLocked {
		d.claims.Add(1)
		return memory.New().Update(ctx, op)
	}
	return d.DB.Update(ctx, op)
}

func TestClaim_LockedRowWaitsForThePoll(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		w, locked := newWorker(t, db, &provider{}), &lockedDB{DB: db}
		w.client.Control().Scheduler.DB = locked
		w.start(1, "a", "")
		w.run()

		elapse(10 * time.Second)
		equal(t, "claims beyond two per second", max(locked.claims.Load()-20, 0), 0)
	})
}

func TestBacklog_DrainsBesideHangingTenant(t *testing.T) {
	inBothOrders(t, func(t *testing.T, hog, other string) {
		w := newWorker(t, memory.New(), &provider{})
		w.start(300, hog, "hangs")
		w.run()

		elapse(30 * time.Second)
		w.start(300, other, "")
		elapse(20 * time.Second)
		equal(t, "succeeded", w.count(other, retrytype.StateSucceeded), 300)
	})
}
