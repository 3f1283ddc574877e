package retryproof_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var paymentScope = retrytype.Scope{Key: "payment"}

// definePayment defines an operation whose Commit starts the mail and publishes two events.
func (m *mailer) definePayment(delay time.Duration) *retryproof.Runner[store.DB, string, string, string] {
	payment, err := retryproof.Define(m.Client, "pay", mailOperation{
		Repeat: retryproof.Within(month),
		Call:   func(context.Context, string, string) (string, error) { return "paid", nil },
		Commit: func(ctx context.Context, tx store.DB, _, reply string) (string, error) {
			if err := m.op.Start(ctx, tx, scope, "ann", retryproof.At(m.clock.Now().Add(delay))); err != nil {
				return "", err
			}
			return reply, m.Publish(ctx, tx, retryproof.Event{}, retryproof.Event{})
		},
	})
	m.must(err)
	return payment
}

// recordEventIDs returns a function that delivers the waiting events, and returns their sorted IDs.
func (a *app) recordEventIDs() func() []string {
	var ids []string
	a.must(a.Subscribe("ids", func(_ context.Context, _ store.DB, m retryproof.Message) error {
		ids = append(ids, m.ID)
		return nil
	}))
	return func() []string {
		ids = nil
		a.drainFor(5 * time.Second)
		slices.Sort(ids)
		return ids
	}
}

func TestCommit_RerunKeepsTheIDsAndAgeOfItsWork(t *testing.T) {
	t.Parallel()
	for _, delay := range []time.Duration{0, 10 * time.Minute} {
		m := watchedMailer(newApp(t))
		payment, deliver := m.definePayment(delay), m.recordEventIDs()
		deliver()
		m.must(m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			return payment.Start(ctx, tx, paymentScope, "30")
		}))
		rewind := m.snapshot()
		first := deliver()
		m.after(time.Hour, 1, retrytype.StateSucceeded)

		rewind()
		m.switchOver()
		if again := deliver(); len(first) != 2 || !slices.Equal(first, again) {
			t.Errorf("got the events %q and then %q, want the same two", first, again)
		}
		m.after(time.Hour, 1, retrytype.StateUnknown)
	}
}

func TestCommit_WorkOfAParentThatWasNotDueIsNotHeld(t *testing.T) {
	t.Parallel()
	m := watchedMailer(newApp(t))
	payment := m.definePayment(0)
	m.must(m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		return payment.Start(ctx, tx, paymentScope, "30", retryproof.At(start.Add(time.Hour)))
	}))
	m.switchOver()
	m.runDue()

	m.clock.Advance(time.Hour)
	m.wantFinished("recover:pay", 1)
	m.after(0, 1, retrytype.StateSucceeded)
}

func TestOnce_EventIDsSurviveALossButNotAnExpiry(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	deliver := a.recordEventIDs()
	order := func() []string {
		a.must(errOf(retryproof.Once(t.Context(), a.Client, scope, 1, func(ctx context.Context, tx store.DB) (int, error) {
			return 1, a.Publish(ctx, tx, retryproof.Event{})
		})))
		return deliver()
	}

	deliver()
	rewind := a.snapshot()
	first := order()
	rewind()
	equal(t, "same ID after a loss", slices.Equal(first, order()), true)

	a.clock.Advance(a.Config().Retention.Results + time.Minute)
	equal(t, "events after the expiry", len(order()), 1)
}

func TestPrepare_EachUseOfAFreedKeyPublishes(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	deliver := a.recordEventIDs()
	m := newMailer(a, func(op *mailOperation) {
		op.Prepare = func(ctx context.Context, tx store.DB, _ string) error { return a.Publish(ctx, tx, retryproof.Event{}) }
		op.Abort = func(ctx context.Context, tx store.DB, to string, _ *retryproof.Failure) error {
			return op.Prepare(ctx, tx, to)
		}
	})
	m.send = func() error { return retryproof.NoEffect(nil) }
	for range 3 {
		equal(t, "outcome", retrytype.OutcomeOf(errOf(m.op.Do(t.Context(), scope, "ann"))), retrytype.NotDone)
	}
	equal(t, "events", len(deliver()), 6)
}

func TestRequireCheck_GatesEveryEntryPointButNotItsOwnHooks(t *testing.T) {
	t.Parallel()
	m := watchedMailer(newApp(t))
	payment := m.definePayment(0)
	m.RequireCheck(func(ctx context.Context, lost bool) error {
		if !lost {
			return nil
		}
		m.must(errOf(payment.Restore(ctx, paymentScope, "30", start)))
		return errOf(payment.Report(ctx, payment.ID(paymentScope), retryproof.Report[string]{Source: "list", Reply: "paid"}))
	})
	m.must(m.Checked(t.Context()))
	m.switchOver()

	void := retryproof.Resolution[string]{State: retrytype.StateVoid, Actor: "olga", Reason: "not sent"}
	for _, err := range []error{
		m.start("ann"),
		m.cancel(),
		m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error { return m.op.Reschedule(ctx, tx, scope) }),
		m.op.Resolve(t.Context(), m.op.ID(scope), void),
		m.op.RetryNow(t.Context(), m.op.ID(scope), "olga"),
	} {
		equal(t, "code", retrytype.CodeOf(err), retrytype.CodeUnavailable)
	}
	m.after(time.Hour, 0, retrytype.StateUnknown)
}

func TestDatabaseQueue_DeliversAgainWhatAFailoverHasLost(t *testing.T) {
	t.Parallel()
	for _, lost := range []string{"queue.send", "inbox.apply"} {
		a := newApp(t)
		a.must(a.Subscribe("credit", func(ctx context.Context, tx store.DB, _ retryproof.Message) error {
			return credit(ctx, tx, lost, 1)
		}))
		a.must(a.publish(nil, retryproof.Event{}))

		a.db.on(lost, func(call func() error) error {
			defer a.snapshot()()
			return call()
		})
		a.drainFor(time.Minute)
		equal(t, "the failover happened", a.db.intercept == nil, true)
		a.wantBalance(lost, 1)
	}
}

func TestKeyStore_ReplaysNoSuccessWhoseRecordWasLost(t *testing.T) {
	t.Parallel()
	for _, strong := range []bool{false, true} {
		m := watchedMailer(newApp(t, func(c *retryproof.Config) { c.KeyStore, c.Topology.StrongClaims = memory.New(), strong }))
		rewind := m.snapshot()
		m.must(errOf(m.op.Do(t.Context(), scope, "ann")))
		rewind()
		if !strong { // the loss of another Region leaves no sign in this database
			m.switchOver()
		}
		m.clock.Advance(time.Minute)

		_, _, err := m.op.Void(t.Context(), scope)
		equal(t, "status check", retrytype.OutcomeOf(err), retrytype.Unknown)
		m.wantError(errOf(m.op.Do(t.Context(), scope, "ann")), retrytype.Unknown, retrytype.CodeUnknown)
		equal(t, "calls", m.calls, 1)
	}
}

func TestDatabaseQueue_DeliversAgainUnderAnotherShardKey(t *testing.T) {
	t.Parallel()
	a := newApp(t, func(c *retryproof.Config) { c.Topology.ShardKey = retryproof.ShardByCaller() })
	a.must(a.Subscribe("credit", func(ctx context.Context, tx store.DB, _ retryproof.Message) error {
		return credit(ctx, tx, "bob", 1)
	}, retryproof.ShardByHeader("payee")))
	a.must(a.Transact(retryproof.WithShardKey(t.Context(), "ann"), func(ctx context.Context, tx store.DB) error {
		return a.Publish(ctx, tx, retryproof.Event{Type: "paid", Headers: map[string]string{"payee": "bob"}})
	}))

	a.db.on("inbox.apply", func(call func() error) error {
		defer a.snapshot()()
		return call()
	})
	a.drainFor(time.Minute)
	equal(t, "the failover happened", a.db.intercept == nil, true)
	a.wantBalance("bob", 1)
}
