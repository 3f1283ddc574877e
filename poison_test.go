package retryproof_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// drainFor runs the tasks once per second.
func (a *app) drainFor(d time.Duration) {
	for range d / time.Second {
		a.drain()
		a.clock.Advance(time.Second)
	}
}

func TestSubscribe_OutageAfterSuccessDeadLettersNothing(t *testing.T) {
	eachQueue(t, func(a *app) {
		var outage error
		a.must(a.Subscribe("billing", func(ctx context.Context, tx store.DB, _ retryproof.Message) error {
			a.must(credit(ctx, tx, "ann", 1))
			return outage
		}))
		a.must(a.publish(nil, retryproof.Event{}))
		a.drain()

		outage = errBoom
		a.must(a.publish(nil, append(numbered(3, ""), numbered(3, "g")...)...))
		for range 25 {
			a.drain()
			a.clock.Advance(time.Minute)
		}
		equal(a, "stats in the outage", a.stats(), control.Stats{ConsumerLag: 6})
	})
}

func TestSubscribe_DuplicateDoesNotDisproveOutage(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, errBoom)
	s.send("a", "")
	s.consume(1)

	s.send("b", "bad")
	for range 25 {
		s.send("a", "") // succeeds without the handler
		s.consume(1)
	}
	s.want(1, 1, 0)
}

func TestSubscribe_LonePoisonUsesItsMaxAttempts(t *testing.T) {
	t.Parallel()
	for cause, dead := range map[error]int64{errBoom: 1, store.Unavailable(errBoom): 0} {
		s := newSubscriber(t, cause, retryproof.WithMaxAttempts(3))
		s.send("a", "bad")
		s.consume(3)
		equal(t, "dead letters", s.stats().InboxDeadLetters, dead)
	}
}

func TestPublish_OutageAfterSuccessDeadLettersNothing(t *testing.T) {
	t.Parallel()
	broker := new(sender)
	a := newApp(t, broker.use, func(c *retryproof.Config) { c.Outbox.MaxAttempts = 3 })
	a.must(a.publish(nil, retryproof.Event{}))
	a.drain()

	broker.err = errBoom
	a.must(a.publish(nil, numbered(5, "")...))
	a.drainFor(time.Minute)
	equal(t, "dead letters", a.stats().OutboxDeadLetters, 0)
}

// Forty full backoffs, one after the other, would take more than nine hours.
func TestSubscribe_RunOfPoisonInOneGroupBacksOffOnce(t *testing.T) {
	t.Parallel()
	s := newQueueApp(t, func(*queue.Features) {})
	s.must(s.Subscribe("billing", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
		if n, err := strconv.Atoi(strings.TrimPrefix(m.ID, "g")); err == nil && (n < 40 || n == 60) {
			return errBoom
		}
		return credit(ctx, tx, map[string]string{"g": "ann"}[m.Group], 1)
	}))
	s.must(s.publish(nil, numbered(100, "g")...))
	s.wantStep("relay", 64)
	s.wantStep("relay", 36)

	var waited time.Duration
	for len(s.queue.delays) < 40*19+3 {
		before := len(s.queue.delays)
		s.send(fmt.Sprint("traffic", before), "")
		for n := 1; n > 0; {
			n, _ = s.step("consume:billing")
		}
		if len(s.queue.delays) > before {
			waited += s.queue.delays[before]
			s.clock.Advance(s.queue.delays[before])
		}
	}
	s.want(20, 40, 40)
	s.atMost("minutes", int64(waited/time.Minute), 27)
	equal(t, "delays after a success", fmt.Sprint(s.queue.delays[40*19:]), "[1s 2s 4s]")
}

func TestSubscribe_UnstoredEndOfAttemptIsNotCrash(t *testing.T) {
	t.Parallel()
	for _, faulty := range []string{"inbox.begin_attempt", "inbox.end_attempt"} {
		s := newSubscriber(t, errBoom, retryproof.WithMaxAttempts(3))
		s.db.intercept = func(name string, call func() error) error {
			if name != faulty {
				return call()
			}
			if name == "inbox.begin_attempt" {
				s.must(call())
			}
			return store.Unconfirmed(errBoom)
		}
		s.send("a", "bad")
		s.consume(8)

		s.db.intercept = nil
		s.failWith(nil)
		s.consume(2)
		s.want(1, 0, 0)
	}
}
