package retryproof_test

// These tests check the events and messages that are failing but not dead-lettered.

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

var errLimited = &retrytype.Error{Outcome: retrytype.NotDone, Code: retrytype.CodeRateLimited, RetryAfter: 5 * time.Minute}

func TestSubscribe_HonorsRetryAfter(t *testing.T) {
	eachQueue(t, func(a *app) {
		calls := 0
		a.must(a.Subscribe("billing", func(context.Context, store.DB, retryproof.Message) error {
			calls++
			return errLimited
		}))
		a.must(a.publish(nil, retryproof.Event{}))
		a.drainFor(5 * time.Minute)
		equal(a, "calls", calls, 1)
		a.drainFor(2 * time.Second)
		equal(a, "calls after the delay", calls, 2)
	})
}

func TestPublish_HonorsRetryAfter(t *testing.T) {
	t.Parallel()
	calls := 0
	a := newApp(t, sendFunc(func(context.Context, ...queue.Message) error {
		calls++
		return errLimited
	}).use)
	a.must(a.publish(nil, retryproof.Event{}))
	a.drainFor(5 * time.Minute)
	equal(t, "calls", calls, 1)
	a.drainFor(2 * time.Second)
	equal(t, "calls after the delay", calls, 2)
}

func (a *app) work(kind string) scheduler.Source {
	a.Helper()
	for _, source := range a.Control().Scheduler.Sources() {
		if got, _ := source.Names(); got == kind {
			return source
		}
	}
	a.Fatalf("no source of the kind %q", kind)
	return nil
}

func (a *app) wantWork(kind string, state scheduler.State, want int) (entries []scheduler.Entry) {
	a.Helper()
	a.must(a.work(kind).Each(a.Context(), state, func(e scheduler.Entry) bool {
		entries = append(entries, e)
		return true
	}))
	if len(entries) != want {
		a.Fatalf("%s %s: got %+v, want %d", state, kind, entries, want)
	}
	return entries
}

// wantFailing returns the only failing work of a kind, which has had three attempts.
func (a *app) wantFailing(kind string) (scheduler.Source, string) {
	a.Helper()
	source := a.work(kind)
	e, err := source.Find(a.Context(), a.wantWork(kind, scheduler.Retrying, 1)[0].ID)
	a.must(err)

	equal(a, "input", string(e.Input), "bad")
	equal(a, "attempts", e.Attempts, 3)
	equal(a, "timeline", len(e.History) == 3 && e.History[2].Error == errLimited.Error(), true)
	equal(a, "next attempt", e.NextAt.Sub(e.History[2].At), errLimited.RetryAfter)
	a.wantError(errOf(source.Find(a.Context(), "other")), retrytype.NotDone, retrytype.CodeNotFound)
	return source, e.ID
}

var badThenGood = []retryproof.Event{{ID: "1", Group: "a/b", Body: []byte("bad")}, {ID: "2", Group: "a/b"}}

func TestSubscribe_AnotherReplicaRetriesAndCancelsFailingMessage(t *testing.T) {
	eachQueue(t, func(a *app) {
		calls := 0
		handle := func(ctx context.Context, tx store.DB, m retryproof.Message) error {
			if string(m.Body) != "bad" {
				return credit(ctx, tx, "ann", 1)
			}
			calls++
			running := a.wantWork("subscription", scheduler.Running, min(calls-1, 1))
			for _, e := range running {
				a.wantError(a.work("subscription").Cancel(ctx, e.ID, "eve", ""), retrytype.NotDone, retrytype.CodeInProgress)
			}
			return errLimited
		}
		other := a.redeploy()
		a.must(a.Subscribe("billing", handle))
		a.must(other.Subscribe("billing", handle))
		a.must(a.publish(nil, badThenGood...))
		a.drainFor(11 * time.Minute)

		source, id := other.wantFailing("subscription")
		a.must(source.Retry(a.Context(), id))
		if a.Config().Queue != nil {
			a.clock.Advance(time.Minute)
		} else {
			waiting := other.wantWork("subscription", scheduler.Waiting, 2)
			a.wantInvalid(source.Cancel(a.Context(), waiting[1].ID, "eve", ""))
		}
		a.drain()
		equal(a, "calls", calls, 4)

		a.must(source.Cancel(a.Context(), id, "eve", "test order"))
		a.drainFor(61 * time.Second)
		equal(a, "calls after the cancellation", calls, 4)
		equal(a, "stats", a.stats(), control.Stats{InboxDeadLetters: 1})
		a.wantBalance("ann", 1)
		equal(a, "bytes left", a.largestRow("inbox_failures"), 0)
	})
}

func TestPublish_AnotherReplicaRetriesAndCancelsFailingEvent(t *testing.T) {
	t.Parallel()
	broker := &sender{err: errLimited}
	a := newApp(t, broker.use)
	other := a.redeploy()
	a.must(a.publish(nil, badThenGood...))
	a.drainFor(11 * time.Minute)
	other.wantWork("outbox", scheduler.Waiting, 1)

	source, id := other.wantFailing("outbox")
	a.must(source.Retry(t.Context(), id))
	a.drain()
	equal(t, "attempts", other.wantWork("outbox", scheduler.Retrying, 1)[0].Attempts, 4)

	broker.err = nil
	a.must(source.Cancel(t.Context(), id, "eve", "test order"))
	a.wantStep("relay", 1)
	a.wantDeadLetters("", "1")
	a.wantError(source.Retry(t.Context(), id), retrytype.NotDone, retrytype.CodeNotFound)
}

func TestSubscribe_PausedHandlesNothing(t *testing.T) {
	for kind, name := range map[string]string{"subscription": "billing", "outbox": "shop"} {
		t.Run(kind, func(t *testing.T) {
			eachQueue(t, func(a *app) {
				a.must(a.Subscribe("billing", counting("ann"), retryproof.WithMaxAttempts(1)))
				a.drain()
				operator := a.replica().Control().Scheduler
				a.must(operator.SetPaused(a.Context(), kind, name, true))

				a.must(a.publish(nil, numbered(5, "g")...))
				a.drainFor(time.Minute)
				a.wantBalance("ann", 0)

				a.must(operator.SetPaused(a.Context(), kind, name, false))
				a.drainFor(2 * time.Second)
				a.wantBalance("ann", 5)
			})
		})
	}
}
