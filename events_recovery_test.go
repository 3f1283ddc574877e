package retryproof_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// These tests check how fast events flow again after a fault, in virtual time.

// secondsUntil returns how long done takes to become true, at most an hour.
func (a *app) secondsUntil(done func() bool) (seconds int64) {
	for ; !done() && seconds < 3600; seconds++ {
		a.pass(time.Second)
	}
	return seconds
}

func TestRun_RelayBatchesAgainAfterOutage(t *testing.T) {
	t.Parallel()
	for _, outage := range []time.Duration{0, 2 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			var down atomic.Bool
			var calls, sent atomic.Int64
			disk := make(chan struct{}, 1)
			oneSyncPerCall := sendFunc(func(ctx context.Context, messages ...queue.Message) error {
				if down.Load() {
					return retrytype.Reject(retrytype.CodeUnavailable, "down", nil)
				}
				disk <- struct{}{}
				defer func() { <-disk }()
				_ = clock.System().Sleep(ctx, 20*time.Millisecond)
				calls.Add(1)
				sent.Add(int64(len(messages)))
				return nil
			})
			a := newApp(t, systemClock, oneSyncPerCall.use)
			down.Store(outage > 0)
			a.must(a.publish(nil, numbered(5000, "")...))
			a.background()
			a.pass(outage)

			down.Store(false)
			seconds := a.secondsUntil(func() bool { return sent.Load() >= 5000 })
			t.Logf("outage %v: %d s, %d calls", outage, seconds, calls.Load())
			a.atMost("seconds to catch up", seconds, 10)
		})
	}
}

// slowCommits gives each inbox transaction a cost that does not depend on its size.
func slowCommits(a *app, cost time.Duration) {
	a.db.intercept = func(name string, call func() error) error {
		if name == "inbox.apply" {
			_ = clock.System().Sleep(a.Context(), cost)
		}
		return call()
	}
}

func TestRun_SlowCommitsDoNotDisableBatches(t *testing.T) {
	t.Parallel()
	for _, cost := range []time.Duration{130 * time.Millisecond, 500 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			a := newApp(t, systemClock, func(c *retryproof.Config) { c.Queue = newMemoryQueue(t) })
			slowCommits(a, cost)
			var handled atomic.Int64
			a.must(a.Subscribe("billing", func(context.Context, store.DB, retryproof.Message) error {
				handled.Add(1)
				return nil
			}, retryproof.WithBatchSize(128)))
			a.must(a.publish(nil, numbered(1500, "g")...))
			a.background()

			seconds := a.secondsUntil(func() bool { return handled.Load() >= 1500 })
			t.Logf("commit %v: %d s", cost, seconds)
			a.atMost("seconds to catch up", seconds, 30)
		})
	}
}

func TestRun_DrainDeadLettersPoisonAndReportsLag(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		handle := func(_ context.Context, _ store.DB, m retryproof.Message) error {
			if m.Type == "bad" {
				return errBoom
			}
			return nil
		}
		before := newApp(t, systemClock)
		before.must(before.Subscribe("billing", handle))
		before.must(before.publish(nil, retryproof.Event{Type: "bad"}))
		before.wantStep("relay", 1)

		a := before.replica(systemClock, func(c *retryproof.Config) { c.Queue = newMemoryQueue(t) })
		a.must(a.Subscribe("billing", handle))
		a.must(a.AddTask(retryproof.Task{Name: "traffic", Interval: time.Minute, RunOnce: func(context.Context) (int, error) {
			return 0, a.publish(nil, retryproof.Event{})
		}}))
		equal(t, "lag", a.stats().ConsumerLag, 1)
		a.background()
		a.pass(time.Hour)
		equal(t, "dead letters", a.stats().InboxDeadLetters, 1)
	})
}

func TestSubscribe_DeadLetterWithLargeHeadersFitsInSmallRows(t *testing.T) {
	t.Parallel()
	s := newQueueApp(t, func(f *queue.Features) { f.MaxMessageBytes = 2 << 20 })
	s.must(s.Subscribe("billing", func(context.Context, store.DB, retryproof.Message) error { return errPermanent }))
	headers := map[string]string{"stacktrace": strings.Repeat("x", 150<<10)}
	s.must(s.queue.Send(t.Context(), queue.Message{ID: "1", Group: "g", Headers: headers, Body: make([]byte, 300<<10)}))
	s.consume(1)
	s.want(0, 0, 1)
	s.atMost("bytes in a row", int64(s.largestRow("inbox_dead_letter")), 400<<10)
}

func TestRun_SlowRejectionsDoNotHoldUpTheBacklog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		var sent atomic.Int64
		broker := sendFunc(func(ctx context.Context, messages ...queue.Message) error {
			return queue.SendEach(messages, func(m queue.Message) error {
				if !down.Load() && m.Type == "unreachable" {
					<-ctx.Done()
				}
				if down.Load() || ctx.Err() != nil {
					return errDown
				}
				sent.Add(1)
				return nil
			})
		})

		a := newApp(t, systemClock, broker.use)
		events := numbered(1000, "")
		for i := range 100 {
			events[i].Type = "unreachable"
		}
		down.Store(true)
		a.must(a.publish(nil, events...))
		a.background()
		a.pass(2 * time.Second)

		down.Store(false)
		a.atMost("seconds to catch up", a.secondsUntil(func() bool { return sent.Load() >= 900 }), 60)
	})
}
