package client_test

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestSubscribe_AppliesAnyIDOncePerSubscription(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, nil)
	ids := []string{"a", "a\x00", "a\xff", `"a\x00"`, strings.Repeat("x", 600), strings.Repeat("x", 601)}
	for _, id := range slices.Concat(ids, ids) {
		s.Send(id, "")
	}
	s.Consume(1)
	s.Want(len(ids), 0, 0)
	s.WantEvent("inbox applied")
	s.WantEvent("inbox duplicate")
	apptest.Equal(t, "log", s.Logs.String(), "")

	other := s.Replica(apptest.AsOtherService, func(c *retryproof.Config) { c.Queue = s.Queue })
	s.Must(other.Subscribe("billing", s.Handle))
	other.WantStep("consume:billing", 0)
	s.Send("a", "")
	other.WantStep("consume:billing", 1)
	s.WantBalance("ann", len(ids)+1)
}

func TestSubscribe_DuplicateRestartsRetention(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, nil)
	for _, age := range []time.Duration{apptest.Month - time.Hour, apptest.Month - time.Hour, apptest.Month} {
		s.Send("a", "")
		s.Consume(1)
		s.WantBalance("ann", 1)
		s.Clock.Advance(age)
		s.WantStep("prune", int(age/apptest.Month))
	}
}

func TestSubscribe_FailureRollsBackAndBacksOff(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, apptest.ErrBoom)
	s.Send("a1", "bad")
	s.Send("a2", "")
	s.Send("b1", "")
	s.Consume(8)
	s.Want(1, 2, 0)
	apptest.Equal(t, "delays", fmt.Sprint(s.Queue.Delays), "[1s 2s 4s 8s 16s 32s 1m0s 1m0s]")

	s.FailWith(nil)
	s.Consume(1)
	s.Want(3, 0, 0)
}

func TestSubscribe_LostCommitAndAckApplyOnce(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, nil)
	s.Send("a", "")
	s.Database.LoseAck("inbox.apply", false)
	s.Consume(1)
	s.Want(1, 1, 0)

	s.Queue.AckErr = apptest.ErrBoom
	s.Consume(1)
	s.Queue.AckErr = nil
	s.Consume(1)
	s.Want(1, 0, 0)
}

func TestSubscribe_DeadLetterPolicy(t *testing.T) {
	t.Parallel()
	const day = 24 * 60 // rounds
	for name, test := range map[string]struct {
		err              error
		othersSucceed    bool
		survives, deadBy int
	}{
		"permanent":         {apptest.ErrPermanent, false, 0, 1},
		"invalid":           {store.Invalid("no amount"), false, 0, 1},
		"unknown type":      {retryproof.ErrUnknownType, false, 19, 20},
		"poison":            {apptest.ErrBoom, true, 19, 20},
		"blocks all others": {apptest.ErrBoom, false, day, 2*day + 10},
		"dependency down":   {apptest.ErrDown, true, day, 2*day + 10},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := apptest.NewSubscriber(t, test.err)
			s.Send("b", "")
			s.Consume(1)
			s.Send("a1", "bad")
			s.Send("a2", "")
			s.Clock.Advance(72 * time.Hour) // time without a consumer does not count

			applied := 1
			for round := range test.deadBy {
				if round == test.survives {
					s.Want(applied, 2, 0)
				}
				if test.othersSucceed {
					s.Send(fmt.Sprint("b", round), "")
					applied++
				}
				s.Consume(1)
			}
			s.Want(applied+1, 0, 1)
			s.WantLog("level=ERROR")
		})
	}
}

func TestSubscribe_PanicGoexitAndTimeoutAreFailures(t *testing.T) {
	t.Parallel()
	for reason, misbehave := range map[string]func(context.Context, *apptest.Subscriber){
		"subscribe_test.go": func(context.Context, *apptest.Subscriber) { panic(strings.Repeat("x", 10_000)) },
		"Goexit":            func(context.Context, *apptest.Subscriber) { runtime.Goexit() },
		"24s":               func(ctx context.Context, s *apptest.Subscriber) { _ = s.Clock.Sleep(ctx, time.Hour) },
		"timeout":           func(_ context.Context, s *apptest.Subscriber) { s.Clock.Advance(40 * time.Second) },
	} {
		s := apptest.NewSubscriber(t, apptest.ErrBoom, retryproof.SubscriptionConfig{MaxAttempts: 2})
		s.Send("a", "bad")
		_, _ = s.Step("consume:billing")
		s.Send("b", "")
		s.WantStep("consume:billing", 1)

		s.Clock.Advance(time.Second)
		s.OnBad = func(ctx context.Context) error {
			misbehave(ctx, s)
			return apptest.ErrDown
		}

		var worker sync.WaitGroup
		worker.Go(func() { s.Consume(2) })
		worker.Wait()
		apptest.Equal(t, "reason includes "+reason, strings.Contains(s.Want(1, 0, 1)[0].Reason, reason), true)
	}
}

func TestRun_SlowHandlerKeepsItsDelivery(t *testing.T) {
	apptest.EachRunningQueue(t, func(a *apptest.App) {
		var calls atomic.Int64
		a.Must(a.Subscribe("billing", apptest.Sleeping(100*time.Second, &calls), retryproof.SubscriptionConfig{
			Timeout: 2 * time.Minute,
		}))
		a.Must(a.PublishInTx(nil, retryproof.Event{}))
		a.Background()
		a.Pass(2 * time.Minute)
		apptest.Equal(a, "calls", calls.Load(), 1)
		apptest.Equal(a, "stats", a.Stats(), control.Stats{})
	})
}

func TestSubscribe_LateAcknowledgementAppliesOnce(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, nil, retryproof.SubscriptionConfig{Timeout: 2 * time.Minute})
	s.OnBad = func(context.Context) error {
		s.Clock.Advance(time.Minute)
		return nil
	}
	s.Send("a", "bad")
	s.Consume(2)
	s.Want(1, 0, 0)
	s.WantEvent("inbox late")
}

func TestSubscribe_MiddlewareWrapsDuplicatesAndGatesAck(t *testing.T) {
	t.Parallel()
	order, result := "", apptest.ErrBoom
	named := func(name string) retryproof.MessageMiddleware {
		return func(ctx context.Context, _ retryproof.Message, next func(context.Context) error) error {
			order += name
			return cmp.Or(retryproof.CheckExternalCall(ctx), next(ctx), result)
		}
	}
	s := apptest.NewSubscriber(t, nil, retryproof.SubscriptionConfig{
		Middleware: []retryproof.MessageMiddleware{named("a"), named("b")},
	})
	s.Send("m", "")
	s.Consume(1)
	s.Want(1, 1, 0)

	result = nil
	s.Consume(1)
	s.Want(1, 0, 0)
	apptest.Equal(t, "order", order, "abab")
}

func TestSubscribe_RejectsMisuse(t *testing.T) {
	t.Parallel()
	s := apptest.NewQueueApp(t, func(f *queue.Features) { f.ExtendsVisibility = false })
	s.WantInvalid(s.Subscribe("", nil), "name", "handler")
	s.WantInvalid(s.Subscribe("a", s.Handle, retryproof.SubscriptionConfig{Concurrency: -1}), "SubscriptionConfig.Concurrency")
	s.WantInvalid(s.Subscribe("a", s.Handle, retryproof.SubscriptionConfig{MaxAttempts: -1}), "SubscriptionConfig.MaxAttempts")
	s.WantInvalid(s.Subscribe("a", s.Handle, retryproof.SubscriptionConfig{Timeout: 30 * time.Second}), "SubscriptionConfig.Timeout")
	s.Must(s.Subscribe("a", s.Handle, retryproof.SubscriptionConfig{Timeout: 29 * time.Second}))
	s.WantInvalid(s.Subscribe("a", s.Handle), "already")
	s.WantInvalid(s.Subscribe("b", s.Handle, retryproof.SubscriptionConfig{BatchSize: -1}), "SubscriptionConfig.BatchSize")
	s.WantInvalid(s.Subscribe("b", s.Handle, retryproof.SubscriptionConfig{RenamedFrom: "a"}), "already")
	s.WantInvalid(apptest.NewApp(t, new(apptest.Sender).Use).Subscribe("a", s.Handle), "Config.Queue")
}

func TestDeadLetters_PagesAndKeepsAnyID(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, apptest.ErrPermanent)
	ids := []string{"z", "\x00", "\xff\xfe", strings.Repeat("k", 20_000)}
	for _, id := range ids {
		s.Send(id, "bad")
		s.Consume(1)
	}
	s.WantDeadLetters("billing", ids...)
	s.WantDeadLetters("other")
	apptest.Equal(t, "stats", s.Stats(), control.Stats{InboxDeadLetters: 4})
	s.WantInvalid(apptest.ErrOf(s.Control().DeadLetters(t.Context(), "billing", nil, 0)), "limit")
}

func TestRedrive_AppliesMessageOnce(t *testing.T) {
	t.Parallel()
	s, ctx := apptest.NewSubscriber(t, apptest.ErrPermanent), t.Context()
	s.Send("a", "bad")
	s.Send("b", "bad")
	s.Send("b", "resent")
	s.Consume(1)

	apptest.Equal(t, "error", s.Control().Redrive(ctx, "billing", "a", false), apptest.ErrPermanent)
	s.OnBad = func(context.Context) error { panic(apptest.ErrBoom) }
	s.WantError(s.Control().Redrive(ctx, "billing", "a", false), retrytype.Unknown, retrytype.CodeUnknown)
	s.WantInvalid(s.Transact(ctx, func(ctx context.Context, _ store.DB) error {
		return s.Control().Redrive(ctx, "billing", "b", false)
	}))
	s.Want(1, 0, 2)

	s.OnBad = func(context.Context) error { return nil }
	s.Must(s.Control().Redrive(ctx, "billing", "a", false))
	s.Must(s.Control().Redrive(ctx, "billing", "b", false))
	s.Want(2, 0, 0)
	for _, err := range []error{s.Control().Redrive(ctx, "billing", "a", false), s.Control().Redrive(ctx, "other", "a", false), s.Control().Discard(ctx, "billing", "a")} {
		s.WantError(err, retrytype.NotDone, retrytype.CodeNotFound)
	}
}
