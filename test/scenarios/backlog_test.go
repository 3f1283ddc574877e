package scenarios

// These tests call Client.Run in virtual time, against a provider that takes 200 ms.

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/internal/unwrap"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

const latency = 200 * time.Millisecond

// provider has a token bucket. Its other responses depend on the input.
type provider struct {
	rate, burst float64
	retryAfter  time.Duration

	mu                        sync.Mutex
	down                      bool
	urgentWasThrottled        bool
	tokens                    float64
	filledAt                  time.Time
	calls, rejected, accepted int
	doneAt                    map[string]time.Time
}

func (p *provider) admit(in string) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.calls++
	p.tokens, p.filledAt = min(p.burst, p.tokens+p.rate*time.Since(p.filledAt).Seconds()), time.Now()
	switch {
	case p.down:
		return retryproof.NoEffect(nil)
	case in == "urgent" && p.urgentWasThrottled:
		// Admit it without a token. Whether it finds one is chance, and a second backoff would take
		// longer than the delay that wantDone measures.
	case p.rate > 0 && p.tokens < 1:
		p.rejected++
		if in == "urgent" {
			p.urgentWasThrottled = true
		}
		return retryproof.Throttled(p.retryAfter)
	}
	p.tokens--
	return nil
}

func (p *provider) call(ctx context.Context, _, in string) (string, error) {
	if err := p.admit(in); err != nil {
		return "", err
	}
	switch in {
	case "bad":
		return "", apptest.ErrBoom
	case "throttled":
		return "", retryproof.Throttled(time.Minute)
	case "hangs":
		<-ctx.Done()
		return "", ctx.Err()
	}
	apptest.Elapse(latency)

	p.mu.Lock()
	defer p.mu.Unlock()
	p.accepted++
	p.doneAt[in] = time.Now()
	return "", nil
}

// with calls f while no call changes the provider.
func (p *provider) with(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
}

type worker struct {
	*testing.T
	db     *apptest.FaultyDB
	client *retryproof.Client[store.DB]
	op     *retryproof.Runner[store.DB, string, string, string]
	stop   func()
	keys   int
}

func newWorker(t *testing.T, db *memory.Store, p *provider, configure ...func(*apptest.MailOperation)) *worker {
	t.Helper()
	return newWorkerPollingEvery(t, 0, db, p, configure...)
}

// newWorkerPollingEvery lets a test that spans hours of virtual time save CPU time with a long interval.
func newWorkerPollingEvery(
	t *testing.T, interval time.Duration, db *memory.Store, p *provider, configure ...func(*apptest.MailOperation),
) *worker {
	t.Helper()
	p.doneAt = map[string]time.Time{}
	w := &worker{T: t, db: &apptest.FaultyDB{T: t, Store: db}}
	op := apptest.MailOperation{Call: p.call, Repeat: retryproof.Within(time.Hour), SendsOnce: true}
	for _, f := range configure {
		f(&op)
	}

	config := apptest.QuietConfig(t)
	config.PollInterval = interval
	var err error
	if w.client, err = retryproof.New(w.db, config); err == nil {
		w.op, err = retryproof.Define(w.client, "call", op)
	}
	apptest.Equal(t, "error", err, nil)
	return w
}

func (w *worker) run() *worker {
	ctx, cancel := context.WithCancel(w.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = w.client.Run(ctx) })
	w.stop = func() { cancel(); running.Wait() }
	w.Cleanup(w.stop)
	return w
}

func (w *worker) start(n int, tenant, in string, opts ...retryproof.StartOption) {
	for range n {
		w.keys++
		apptest.Equal(w, "error", w.client.Transact(w.Context(), func(ctx context.Context, tx store.DB) error {
			_, err := w.op.Start(ctx, tx, retrytype.Scope{Caller: tenant, Key: retrytype.Key(fmt.Sprint(w.keys))}, in, opts...)
			return err
		}), nil)
	}
}

// wantDone starts an operation and checks that it ends in time.
func (w *worker) wantDone(p *provider, tenant string, within time.Duration, opts ...retryproof.StartOption) {
	w.Helper()
	w.start(1, tenant, "urgent", opts...)
	apptest.Elapse(within)
	p.with(func() { apptest.Equal(w, "done in time", p.doneAt["urgent"].IsZero(), false) })
}

func TestBacklog_DrainsAtProvidersRate(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it needs a large backlog; set -short=false")
	}

	for _, tt := range []struct {
		rate, burst float64
		retryAfter  time.Duration
		replicas    int
	}{
		{25, 25, time.Second, 1}, {25, 25, 0, 1}, {25, 2, 0, 1}, {25, 25, time.Second, 3},
		{100, 100, time.Second, 1},
	} {
		t.Run(fmt.Sprint(tt), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				const seconds = 60
				db, p := memory.New(), &provider{rate: tt.rate, burst: tt.burst, retryAfter: tt.retryAfter}
				newWorker(t, db, p).start(int(tt.rate)*(seconds+2), "a", "")
				var workers []*worker
				for range tt.replicas {
					workers = append(workers, newWorker(t, db, p))
				}
				for _, w := range workers {
					w.run()
				}

				time.Sleep(seconds * time.Second)
				p.with(func() {
					use, rejected := float64(p.accepted)/seconds/tt.rate, float64(p.rejected)/float64(p.calls)
					if t.Logf("used %.2f of the limit, %.3f rejected", use, rejected); use < 0.85 || rejected > 0.05 {
						t.Fail()
					}
				})
			})
		})
	}
}

func TestBacklog_HonorsRetryAfter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := &provider{rate: 1e-9, retryAfter: time.Minute}
		w := newWorker(t, memory.New(), p)
		w.start(30, "a", "")
		w.run()

		time.Sleep(59 * time.Second)
		p.with(func() { apptest.Equal(t, "calls beyond the first round", max(p.calls-8, 0), 0) })
	})
}

func TestBacklog_DelaysNoOtherTenant(t *testing.T) {
	t.Parallel()
	for _, in := range []string{"slow", "bad", "hangs"} {
		for _, due := range []time.Duration{0, time.Second} {
			t.Run(fmt.Sprint(in, " ", due), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					p := &provider{rate: 25, burst: 25}
					w := newWorker(t, memory.New(), p)
					w.start(1500, "a", in, retryproof.At(time.Now().Add(due)))
					w.run()

					time.Sleep(due + time.Second)
					w.wantDone(p, "b", time.Second+5*time.Second, retryproof.At(time.Now().Add(time.Second)))
				})
			})
		}
	}
}

func TestBreaker_TriesAnotherTenantsNewWorkFirst(t *testing.T) {
	t.Parallel()
	for _, tenants := range [][2]string{{"a", "b"}, {"b", "a"}} { // in both orders of their lanes
		for open := 10 * time.Second; open < 16*time.Second; open += time.Second {
			t.Run(fmt.Sprint(tenants, open), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					p := &provider{}
					w := newWorker(t, memory.New(), p)
					w.start(100, tenants[0], "bad")
					w.run()

					time.Sleep(open)
					w.wantDone(p, tenants[1], time.Second+5*time.Second, retryproof.At(time.Now().Add(time.Second)))
				})
			})
		}
	}
}

func TestBreaker_BadItemsDoNotHoldItOpen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := &provider{}
		w := newWorker(t, memory.New(), p)
		w.start(200, "a", "bad")
		time.Sleep(time.Second)
		w.start(200, "a", "good")
		w.run()

		time.Sleep(30 * time.Second)
		p.with(func() { apptest.Equal(t, "accepted", p.accepted, 200) })
	})
}

func TestBreaker_OutageCostsFewCallsAndEndsQuickly(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it simulates a long outage; set -short=false")
	}

	synctest.Test(t, func(t *testing.T) {
		p := &provider{down: true}
		w := newWorker(t, memory.New(), p)
		w.start(2000, "a", "")
		w.run()

		time.Sleep(5 * time.Minute)
		p.with(func() {
			apptest.Equal(t, "calls beyond one per second", max(p.calls-320, 0), 0)
			p.down = false
		})

		// An item that the breaker has tried several times waits for its own backoff.
		time.Sleep(20 * time.Second)
		p.with(func() { apptest.Equal(t, "waiting beyond 1%", max(1980-p.accepted, 0), 0) })
		time.Sleep(15 * time.Minute)
		p.with(func() { apptest.Equal(t, "accepted", p.accepted, 2000) })
	})
}

func TestPause_StopsEveryReplicaUntilResumed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, p := memory.New(), &provider{}
		w, operator := newWorker(t, db, p), unwrap.Control(newWorker(t, db, p).client).Scheduler
		apptest.Equal(t, "error", operator.SetPaused(t.Context(), "operation", "call", true), nil)
		w.run().start(3, "a", "")

		time.Sleep(time.Minute)
		p.with(func() { apptest.Equal(t, "calls", p.calls, 0) })
		apptest.Equal(t, "error", operator.SetPaused(t.Context(), "operation", "call", false), nil)
		w.wantDone(p, "a", 3*time.Second)
	})
}

func TestRun_ShutdownStartsNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := &provider{}
		w := newWorker(t, memory.New(), p)
		w.start(100, "a", "")
		w.run()

		time.Sleep(latency / 2)
		w.stop()
		apptest.Equal(t, "calls", p.calls, 8)
		apptest.Equal(t, "finished", p.accepted, 8)
	})
}

func TestLease_IsRenewedOnlyWhileTheProcessLives(t *testing.T) {
	t.Parallel()
	for _, live := range []bool{false, true} {
		t.Run(fmt.Sprint("Do ", live), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				db, p := memory.New(), &provider{}
				slow := func(op *apptest.MailOperation) { op.Timeout = 5 * time.Minute }
				first, second := newWorker(t, db, p, slow), newWorker(t, db, p, slow)

				var cut atomic.Bool // the first process has no database
				first.db.Intercept = func(_ string, call func() error) error {
					if cut.Load() {
						return store.Unavailable(apptest.ErrBoom)
					}
					return call()
				}
				first.run()
				synctest.Wait()
				if live {
					go func() { _, _ = first.op.Do(t.Context(), apptest.Scope, "hangs") }()
				} else {
					first.start(1, "a", "hangs")
				}
				synctest.Wait()
				second.run()

				time.Sleep(time.Minute)
				p.with(func() { apptest.Equal(t, "calls while the first runs", p.calls, 1) })
				cut.Store(true)
				time.Sleep(20 * time.Second)
				p.with(func() { apptest.Equal(t, "calls after it has stopped", p.calls, 2) })
				time.Sleep(5 * time.Minute)
			})
		})
	}
}
