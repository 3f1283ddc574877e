package retryproof_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

var (
	errPermanent = retrytype.Reject(retrytype.CodePermanent, "malformed", nil)
	errDown      = retrytype.Reject(retrytype.CodeUnavailable, "down", nil)
)

type faultyQueue struct {
	*queuememory.Queue
	ackErr, nackErr, receiveErr error
	delays                      []time.Duration // one per Nack
}

func (q *faultyQueue) Receive(ctx context.Context, name string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	if q.receiveErr != nil {
		return nil, q.receiveErr
	}
	return q.Queue.Receive(ctx, name, limit, wait)
}

func (q *faultyQueue) Ack(ctx context.Context, ds ...queue.Delivery) (bool, error) {
	if q.ackErr != nil {
		return false, q.ackErr
	}
	return q.Queue.Ack(ctx, ds...)
}

func (q *faultyQueue) Nack(ctx context.Context, d queue.Delivery, delay time.Duration) error {
	q.delays = append(q.delays, delay)
	if q.nackErr != nil {
		return q.nackErr
	}
	return q.Queue.Nack(ctx, d, delay)
}

// subscriber credits ann with 1 per message. Its queue does not deduplicate.
type subscriber struct {
	*app
	queue *faultyQueue
	last  retryproof.Message
	onBad func(context.Context) error // runs after the credit, for messages with the body "bad"
}

func newQueueApp(t *testing.T, configure func(*queue.Features)) *subscriber {
	t.Helper()
	a, features := newApp(t), queuememory.SQSFIFO()
	features.DedupWindow = time.Microsecond
	configure(&features)
	q, err := queuememory.New(a.clock, queuememory.Config{Features: &features})
	a.must(err)

	s := &subscriber{queue: &faultyQueue{Queue: q}}
	s.app = a.replica(func(c *retryproof.Config) { c.Queue = s.queue })
	return s
}

func newSubscriber(t *testing.T, onBad error, opts ...retryproof.SubscribeOption) *subscriber {
	t.Helper()
	s := newQueueApp(t, func(*queue.Features) {})
	s.failWith(onBad)
	s.must(s.Subscribe("billing", s.handle, opts...))
	return s
}

func (s *subscriber) failWith(err error) { s.onBad = func(context.Context) error { return err } }

func (s *subscriber) handle(ctx context.Context, tx store.DB, m retryproof.Message) error {
	s.last = m
	if err := credit(ctx, tx, "ann", 1); err != nil || string(m.Body) != "bad" {
		return err
	}
	return s.onBad(ctx)
}

// send enqueues a message in the group named by the first byte of its ID.
func (s *subscriber) send(id, body string) {
	s.Helper()
	s.clock.Advance(time.Microsecond)
	s.must(s.queue.Send(s.Context(), queue.Message{ID: id, Group: id[:1], Body: []byte(body)}))
}

// consume handles all due messages and waits for the longest backoff, the given number of times.
func (s *subscriber) consume(rounds int) {
	for range rounds {
		for n := 1; n > 0; {
			n, _ = s.step("consume:billing")
		}
		s.clock.Advance(time.Minute)
	}
}

func (s *subscriber) want(applied, queued, dead int) []control.DeadLetter {
	s.Helper()
	s.wantBalance("ann", applied)
	equal(s, "queued", s.queue.Stats().Depth, queued)

	letters, err := s.Control().DeadLetters(s.Context(), "billing", nil, 100)
	if err != nil || len(letters) != dead {
		s.Fatalf("got %+v, %v; want %d dead letters", letters, err, dead)
	}
	return letters
}

func TestSubscribe_AppliesAnyIDOncePerSubscription(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, nil)
	ids := []string{"a", "a\x00", "a\xff", `"a\x00"`, strings.Repeat("x", 600), strings.Repeat("x", 601)}
	for _, id := range slices.Concat(ids, ids) {
		s.send(id, "")
	}
	s.consume(1)
	s.want(len(ids), 0, 0)
	s.wantEvent("inbox applied")
	s.wantEvent("inbox duplicate")
	equal(t, "log", s.log.String(), "")

	other := s.replica(asOtherService, func(c *retryproof.Config) { c.Queue = s.queue })
	s.must(other.Subscribe("billing", s.handle))
	other.wantStep("consume:billing", 0)
	s.send("a", "")
	other.wantStep("consume:billing", 1)
	s.wantBalance("ann", len(ids)+1)
}

func TestSubscribe_DuplicateRestartsRetention(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, nil)
	for _, age := range []time.Duration{month - time.Hour, month - time.Hour, month} {
		s.send("a", "")
		s.consume(1)
		s.wantBalance("ann", 1)
		s.clock.Advance(age)
		s.wantStep("prune", int(age/month))
	}
}

func TestSubscribe_FailureRollsBackAndBacksOff(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, errBoom)
	s.send("a1", "bad")
	s.send("a2", "")
	s.send("b1", "")
	s.consume(8)
	s.want(1, 2, 0)
	equal(t, "delays", fmt.Sprint(s.queue.delays), "[1s 2s 4s 8s 16s 32s 1m0s 1m0s]")

	s.failWith(nil)
	s.consume(1)
	s.want(3, 0, 0)
}

func TestSubscribe_LostCommitAndAckApplyOnce(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, nil)
	s.send("a", "")
	s.db.loseAck("inbox.apply", false)
	s.consume(1)
	s.want(1, 1, 0)

	s.queue.ackErr = errBoom
	s.consume(1)
	s.queue.ackErr = nil
	s.consume(1)
	s.want(1, 0, 0)
}

func TestSubscribe_DeadLetterPolicy(t *testing.T) {
	t.Parallel()
	const day = 24 * 60 // rounds
	for name, test := range map[string]struct {
		err              error
		othersSucceed    bool
		survives, deadBy int
	}{
		"permanent":         {errPermanent, false, 0, 1},
		"invalid":           {store.Invalid("no amount"), false, 0, 1},
		"unknown type":      {retryproof.ErrUnknownType, false, 19, 20},
		"poison":            {errBoom, true, 19, 20},
		"blocks all others": {errBoom, false, day, 2*day + 10},
		"dependency down":   {errDown, true, day, 2*day + 10},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSubscriber(t, test.err)
			s.send("b", "")
			s.consume(1)
			s.send("a1", "bad")
			s.send("a2", "")
			s.clock.Advance(72 * time.Hour) // time without a consumer does not count

			applied := 1
			for round := range test.deadBy {
				if round == test.survives {
					s.want(applied, 2, 0)
				}
				if test.othersSucceed {
					s.send(fmt.Sprint("b", round), "")
					applied++
				}
				s.consume(1)
			}
			s.want(applied+1, 0, 1)
			s.wantLog("level=ERROR")
		})
	}
}

func TestSubscribe_PanicGoexitAndTimeoutAreFailures(t *testing.T) {
	t.Parallel()
	for reason, misbehave := range map[string]func(context.Context, *subscriber){
		"subscribe_test.go": func(context.Context, *subscriber) { panic(strings.Repeat("x", 10_000)) },
		"Goexit":            func(context.Context, *subscriber) { runtime.Goexit() },
		"24s":               func(ctx context.Context, s *subscriber) { _ = s.clock.Sleep(ctx, time.Hour) },
		"timeout":           func(_ context.Context, s *subscriber) { s.clock.Advance(40 * time.Second) },
	} {
		s := newSubscriber(t, errBoom, retryproof.WithMaxAttempts(2))
		s.send("a", "bad")
		_, _ = s.step("consume:billing")
		s.send("b", "")
		s.wantStep("consume:billing", 1)

		s.clock.Advance(time.Second)
		s.onBad = func(ctx context.Context) error {
			misbehave(ctx, s)
			return errDown
		}

		var worker sync.WaitGroup
		worker.Go(func() { s.consume(2) })
		worker.Wait()
		equal(t, "reason includes "+reason, strings.Contains(s.want(1, 0, 1)[0].Reason, reason), true)
	}
}

func TestRun_SlowHandlerKeepsItsDelivery(t *testing.T) {
	eachRunningQueue(t, func(a *app) {
		var calls atomic.Int64
		a.must(a.Subscribe("billing", sleeping(100*time.Second, &calls), retryproof.WithHandlerTimeout(2*time.Minute)))
		a.must(a.publish(nil, retryproof.Event{}))
		a.background()
		a.pass(2 * time.Minute)
		equal(a, "calls", calls.Load(), 1)
		equal(a, "stats", a.stats(), control.Stats{})
	})
}

func TestSubscribe_LateAcknowledgementAppliesOnce(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, nil, retryproof.WithHandlerTimeout(2*time.Minute))
	s.onBad = func(context.Context) error {
		s.clock.Advance(time.Minute)
		return nil
	}
	s.send("a", "bad")
	s.consume(2)
	s.want(1, 0, 0)
	s.wantEvent("inbox late")
}

func TestSubscribe_WorkerPausesUnlessMessageWasDelayed(t *testing.T) {
	t.Parallel()
	noDelay := newQueueApp(t, func(f *queue.Features) { f.MaxNackDelay = 0 })
	noDelay.failWith(errBoom)
	noDelay.must(noDelay.Subscribe("billing", noDelay.handle))
	noNack, noReceive := newSubscriber(t, errDown), newSubscriber(t, nil)
	noNack.queue.nackErr, noReceive.queue.receiveErr = errBoom, errBoom

	for i, s := range []*subscriber{noDelay, noNack, noReceive} {
		s.send("a", "bad")
		if n, err := s.step("consume:billing"); n != 0 || !errors.Is(err, errBoom) {
			t.Errorf("%d: got %d, %v; want 0 and the cause", i, n, err)
		}
	}
}

func TestSubscribe_MiddlewareWrapsDuplicatesAndGatesAck(t *testing.T) {
	t.Parallel()
	order, result := "", errBoom
	named := func(name string) retryproof.SubscribeOption {
		return retryproof.WithMiddleware(func(ctx context.Context, _ retryproof.Message, next func(context.Context) error) error {
			order += name
			return cmp.Or(retryproof.CheckExternalCall(ctx), next(ctx), result)
		})
	}
	s := newSubscriber(t, nil, named("a"), named("b"))
	s.send("m", "")
	s.consume(1)
	s.want(1, 1, 0)

	result = nil
	s.consume(1)
	s.want(1, 0, 0)
	equal(t, "order", order, "abab")
}

func TestSubscribe_RejectsMisuse(t *testing.T) {
	t.Parallel()
	s := newQueueApp(t, func(f *queue.Features) { f.ExtendsVisibility = false })
	s.wantInvalid(s.Subscribe("", nil), "name", "handler")
	s.wantInvalid(s.Subscribe("a", s.handle, retryproof.WithConcurrency(0)), "WithConcurrency")
	s.wantInvalid(s.Subscribe("a", s.handle, retryproof.WithMaxAttempts(-1)), "WithMaxAttempts")
	s.wantInvalid(s.Subscribe("a", s.handle, retryproof.WithHandlerTimeout(30*time.Second)), "WithHandlerTimeout")
	s.must(s.Subscribe("a", s.handle, retryproof.WithHandlerTimeout(29*time.Second)))
	s.wantInvalid(s.Subscribe("a", s.handle), "already")
	s.wantInvalid(s.Subscribe("b", s.handle, retryproof.WithBatchSize(-1)), "WithBatchSize")
	s.wantInvalid(s.Subscribe("b", s.handle, retryproof.RenamedFrom("a")), "already")
	s.wantInvalid(newApp(t, new(sender).use).Subscribe("a", s.handle), "Config.Queue")
}

func TestDeadLetters_MessageStaysQueuedUntilStored(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, errPermanent)
	s.send("a", "bad")
	s.db.on("inbox.dead_letter", func(func() error) error { return errDown })
	s.consume(1)
	s.want(0, 1, 0)

	s.queue.ackErr = errBoom
	s.consume(1)
	s.queue.ackErr = nil
	s.consume(1)
	equal(t, "attempt", s.want(0, 0, 1)[0].Message.(retryproof.Message).Attempt, 1)

	// A different message with the same ID must not be mistaken for the stored one.
	s.must(s.queue.Send(t.Context(), queue.Message{ID: "a", Group: "other", Body: []byte("bad")}))
	s.consume(1)
	s.want(0, 0, 2)
	s.must(s.Control().Discard(t.Context(), "billing", "a"))
	s.consume(1)
	equal(t, "group", s.want(0, 0, 1)[0].Message.(retryproof.Message).Group, "other")
}

func TestDeadLetters_PagesAndKeepsAnyID(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, errPermanent)
	ids := []string{"z", "\x00", "\xff\xfe", strings.Repeat("k", 20_000)}
	for _, id := range ids {
		s.send(id, "bad")
		s.consume(1)
	}
	s.wantDeadLetters("billing", ids...)
	s.wantDeadLetters("other")
	equal(t, "stats", s.stats(), control.Stats{InboxDeadLetters: 4})
	s.wantInvalid(errOf(s.Control().DeadLetters(t.Context(), "billing", nil, 0)), "limit")
}

func TestRedrive_AppliesMessageOnce(t *testing.T) {
	t.Parallel()
	s, ctx := newSubscriber(t, errPermanent), t.Context()
	s.send("a", "bad")
	s.send("b", "bad")
	s.send("b", "resent")
	s.consume(1)

	equal(t, "error", s.Control().Redrive(ctx, "billing", "a", nil), errPermanent)
	s.onBad = func(context.Context) error { panic(errBoom) }
	s.wantError(s.Control().Redrive(ctx, "billing", "a", nil), retrytype.Unknown, retrytype.CodeUnknown)
	s.wantInvalid(s.Transact(ctx, func(ctx context.Context, _ store.DB) error { return s.Control().Redrive(ctx, "billing", "b", nil) }))
	s.want(1, 0, 2)

	s.must(admin.New(s.Client).RedriveWithBody(ctx, "billing/a", []byte("fixed"), "olga", "typo"))
	s.must(s.Control().Redrive(ctx, "billing", "b", nil))
	s.want(2, 0, 0)
	for _, err := range []error{s.Control().Redrive(ctx, "billing", "a", nil), s.Control().Redrive(ctx, "other", "a", nil), s.Control().Discard(ctx, "billing", "a")} {
		s.wantError(err, retrytype.NotDone, retrytype.CodeNotFound)
	}
}
