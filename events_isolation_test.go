package retryproof_test

// These tests check that one service, message or outage does not harm another.

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
)

func TestPrune_KeepsInboxOfOtherService(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, nil) // keeps IDs for 30 days
	other := s.replica(asOtherService, func(c *retryproof.Config) { c.InboxRetention = time.Hour })
	s.send("a", "")
	s.consume(1)

	s.clock.Advance(2 * time.Hour)
	_, err := other.step("prune")
	s.must(err)

	s.send("a", "")
	s.consume(1)
	s.wantBalance("ann", 1)
}

func TestRun_SlowSenderRecoversFromOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		var sends atomic.Int64
		plainLoop := sendFunc(func(ctx context.Context, messages ...queue.Message) error {
			for range messages {
				if down.Load() {
					return errDown
				}
				if err := clock.System().Sleep(ctx, 20*time.Millisecond); err != nil {
					return err
				}
				sends.Add(1)
			}
			return nil
		})
		a := newApp(t, systemClock, plainLoop.use)
		down.Store(true)
		a.must(a.publish(nil, numbered(2000, "g")...))
		a.background()
		a.pass(2 * time.Second)

		down.Store(false)
		a.pass(10 * time.Minute) // 40 seconds are enough without the outage
		equal(t, "waiting", a.stats().OutboxEvents, 0)
		a.atMost("sends", sends.Load(), 3000)
	})
}
