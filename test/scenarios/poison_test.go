package scenarios

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestSubscribe_OutageAfterSuccessDeadLettersNothing(t *testing.T) {
	apptest.EachQueue(t, func(a *apptest.App) {
		var outage error
		a.Must(a.Subscribe("billing", func(ctx context.Context, tx store.DB, _ retryproof.Message) error {
			a.Must(apptest.Credit(ctx, tx, "ann", 1))
			return outage
		}))
		a.Must(a.PublishInTx(nil, retryproof.Event{}))
		a.Drain()

		outage = apptest.ErrBoom
		a.Must(a.PublishInTx(nil, append(numbered(3, ""), numbered(3, "g")...)...))
		for range 25 {
			a.Drain()
			a.Clock.Advance(time.Minute)
		}
		apptest.Equal(a, "stats in the outage", a.Stats(), control.Stats{ConsumerLag: 6})
	})
}

func TestSubscribe_DuplicateDoesNotDisproveOutage(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, apptest.ErrBoom)
	s.Send("a", "")
	s.Consume(1)

	s.Send("b", "bad")
	for range 25 {
		s.Send("a", "") // succeeds without the handler
		s.Consume(1)
	}
	s.Want(1, 1, 0)
}

func TestSubscribe_LonePoisonUsesItsMaxAttempts(t *testing.T) {
	t.Parallel()
	for cause, dead := range map[error]int64{apptest.ErrBoom: 1, store.Unavailable(apptest.ErrBoom): 0} {
		s := apptest.NewSubscriber(t, cause, retryproof.SubscriptionConfig{MaxAttempts: 3})
		s.Send("a", "bad")
		s.Consume(3)
		apptest.Equal(t, "dead letters", s.Stats().InboxDeadLetters, dead)
	}
}

// No other message can succeed meanwhile, because all wait in one group. Any other error might be an outage.
func TestSubscribe_StartOfFailedWorkIsNoOutage(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, nil)
	m := apptest.NewMailer(s.App)
	m.Send = func() error { return &retryproof.Failure{Code: "no_such_mailbox"} }
	m.Must(m.Start("ann"))
	m.After(0, 1, retrytype.StateFailed)

	s.OnBad = func(ctx context.Context) error {
		tx, _ := s.Tx(ctx)
		_, err := m.Op.Start(ctx, tx, apptest.Scope, "ann")
		return fmt.Errorf("sending the receipt: %w", err)
	}
	s.Send("a1", "bad")
	s.Send("a2", "good")

	s.Consume(19)
	s.Want(0, 2, 0)
	s.Consume(2)
	s.Want(1, 0, 1)
}

func TestPublish_OutageAfterSuccessDeadLettersNothing(t *testing.T) {
	t.Parallel()
	broker := new(apptest.Sender)
	a := apptest.NewApp(t, broker.Use, func(c *retryproof.Config) { c.Outbox.MaxAttempts = 3 })
	a.Must(a.PublishInTx(nil, retryproof.Event{}))
	a.Drain()

	broker.Err = apptest.ErrBoom
	a.Must(a.PublishInTx(nil, numbered(5, "")...))
	a.DrainFor(time.Minute)
	apptest.Equal(t, "dead letters", a.Stats().OutboxDeadLetters, 0)
}

// Forty full backoffs, one after the other, would take more than nine hours.
func TestSubscribe_DuplicateOfADeadLetterBlocksItsGroupForOneAttempt(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, apptest.ErrBoom, retryproof.SubscriptionConfig{MaxAttempts: 5})
	s.Send("a1", "bad")
	s.Consume(5)
	s.Want(0, 0, 1)

	s.Send("a1", "bad")
	s.Send("a2", "good")
	s.Consume(1)
	s.Want(1, 0, 1)
}

func TestSubscribe_DuplicateOfADeadLetterDoesNotHurryTheNextMessage(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, apptest.ErrBoom, retryproof.SubscriptionConfig{MaxAttempts: 8})
	s.Send("a1", "bad")
	s.Consume(8)

	s.Send("a1", "bad")
	s.Send("a2", "bad")
	for range 30 { // the usual backoff spreads eight attempts over two minutes
		for n := 1; n > 0; {
			n, _ = s.Step("consume:billing")
		}
		s.Clock.Advance(time.Second)
	}
	s.Want(0, 1, 1)
}

func TestSubscribe_OtherMessageWithADeadLettersIDGetsItsAttempts(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, apptest.ErrBoom, retryproof.SubscriptionConfig{MaxAttempts: 5})
	s.Send("a1", "bad")
	s.Consume(5)

	s.Must(s.Queue.Send(t.Context(), queue.Message{ID: "a1", Type: "other", Group: "a", Body: []byte("bad")}))
	s.Consume(4)
	s.Want(0, 1, 1)
}

func TestSubscribe_RunOfPoisonInOneGroupBacksOffOnce(t *testing.T) {
	t.Parallel()
	s := apptest.NewQueueApp(t, func(*queue.Features) {})
	s.Must(s.Subscribe("billing", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
		if n, err := strconv.Atoi(strings.TrimPrefix(m.ID, "g")); err == nil && (n < 40 || n == 60) {
			return apptest.ErrBoom
		}
		return apptest.Credit(ctx, tx, map[string]string{"g": "ann"}[m.Group], 1)
	}))
	s.Must(s.PublishInTx(nil, numbered(100, "g")...))
	s.WantStep("relay", 64)
	s.WantStep("relay", 36)

	var waited time.Duration
	for len(s.Queue.Delays) < 40*19+3 {
		before := len(s.Queue.Delays)
		s.Send(fmt.Sprint("traffic", before), "")
		for n := 1; n > 0; {
			n, _ = s.Step("consume:billing")
		}
		if len(s.Queue.Delays) > before {
			waited += s.Queue.Delays[before]
			s.Clock.Advance(s.Queue.Delays[before])
		}
	}
	s.Want(20, 40, 40)
	s.AtMost("minutes", int64(waited/time.Minute), 27)
	apptest.Equal(t, "delays after a success", fmt.Sprint(s.Queue.Delays[40*19:]), "[1s 2s 4s]")
}

func TestSubscribe_UnstoredEndOfAttemptIsNotCrash(t *testing.T) {
	t.Parallel()
	for _, faulty := range []string{"inbox.begin_attempt", "inbox.end_attempt"} {
		s := apptest.NewSubscriber(t, apptest.ErrBoom, retryproof.SubscriptionConfig{MaxAttempts: 3})
		s.Database.Intercept = func(name string, call func() error) error {
			if name != faulty {
				return call()
			}
			if name == "inbox.begin_attempt" {
				s.Must(call())
			}
			return store.Unconfirmed(apptest.ErrBoom)
		}
		s.Send("a", "bad")
		s.Consume(8)

		s.Database.Intercept = nil
		s.FailWith(nil)
		s.Consume(2)
		s.Want(1, 0, 0)
	}
}
