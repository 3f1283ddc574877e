package scenarios

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func TestRenewal_DoesNotReviveAFreedKey(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := apptest.NewApp(t, apptest.SystemClock)
		m := apptest.NewMailer(a, func(op *apptest.MailOperation) { op.Timeout = time.Minute })

		renewing, freed := make(chan struct{}), make(chan struct{})
		m.Database.Intercept = func(name string, call func() error) error {
			if name == "operation.renew" {
				close(renewing)
				<-freed
			}
			return call()
		}
		m.Send = func() error {
			<-renewing
			return retryproof.NoEffect(nil)
		}
		_, err := m.Op.Do(t.Context(), apptest.Scope, "ann")
		apptest.Equal(t, "outcome", retrytype.OutcomeOf(err), retrytype.NotDone)
		close(freed)
		synctest.Wait()

		<-time.After(time.Minute)
		m.WantStep("recover:mail", 0)
		m.Send = func() error { return nil }
		m.Must(apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")))
	})
}

func TestDeadLetter_DoesNotOutliveItsLostEvent(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	a.Database.Timeline.Store(1)
	a.Must(a.Subscribe("shipping", func(context.Context, store.DB, retryproof.Message) error {
		return apptest.ErrPermanent
	}))
	a.DrainFor(time.Second)
	rewind := a.Snapshot()

	a.Must(a.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		return a.Publish(ctx, tx, retryproof.Event{Type: "order.placed"})
	}))
	a.Database.On("inbox.dead_letter", func(call func() error) error {
		rewind()
		a.SwitchOver()
		return call()
	})
	a.WantStep("relay", 1)
	_, _ = a.Step("consume:shipping") // it reports the failover
	apptest.Equal(t, "timeline", a.Database.Timeline.Load(), 2)

	letters, err := a.Control().DeadLetters(t.Context(), "shipping", nil, 10)
	a.Must(err)
	apptest.Equal(t, "dead letters", len(letters), 0)
}

func TestRedrive_KeepsTheDeadLetterIfItsHandlingIsLost(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ loses, noticed bool }{
		"failover":          {loses: true, noticed: true},
		"snapshot":          {loses: true},
		"lossless failover": {noticed: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := apptest.NewSubscriber(t, apptest.ErrPermanent)
			s.Database.Timeline.Store(1)
			s.Send("a1", "bad")
			s.Consume(1)
			rewind := s.Snapshot()

			console := admin.New(s.Client)
			letters, err := console.DeadLetters(t.Context(), admin.Filter{})
			s.Must(err)
			redrive := admin.Command{Kind: admin.Redrive, Targets: []string{letters.Items[0].ID}, Actor: "olga", Reason: "fixed"}

			s.FailWith(nil)
			s.Database.On("inbox.discard", func(call func() error) error {
				if tc.loses {
					rewind()
				}
				if tc.noticed {
					s.SwitchOver()
				}
				return call()
			})
			s.Must(apptest.ErrOf(console.Submit(t.Context(), redrive)))
			if tc.loses {
				s.Want(0, 0, 1)
				s.Must(apptest.ErrOf(console.Submit(t.Context(), redrive)))
			}
			s.Want(1, 0, 0)
		})
	}
}

func TestRedrive_StopsIfAFailoverLosesTheDeadLetter(t *testing.T) {
	t.Parallel()
	s := apptest.NewSubscriber(t, apptest.ErrPermanent)
	s.Database.Timeline.Store(1)
	s.Consume(1)
	rewind := s.Snapshot()
	s.Send("a1", "bad")
	s.Consume(1)
	s.Want(0, 0, 1)

	console := admin.New(s.Client)
	letters, err := console.DeadLetters(t.Context(), admin.Filter{})
	s.Must(err)
	s.FailWith(nil)
	s.Database.On(s.Database.LastTx.Load().Name, func(call func() error) error {
		rewind()
		s.SwitchOver()
		return call()
	})

	_, err = console.Submit(t.Context(), admin.Command{
		Kind:    admin.Redrive,
		Targets: []string{letters.Items[0].ID},
		Actor:   "olga",
		Reason:  "fixed",
	})
	s.Must(err)
	apptest.Equal(t, "timeline", s.Database.Timeline.Load(), 2)
	s.Want(0, 0, 0)
}

func TestAbort_ThatOutlastsItsProcessStillFreesTheKey(t *testing.T) {
	t.Parallel()
	for _, failover := range []bool{false, true} {
		keys := memory.New()
		strong := func(c *retryproof.Config) { c.KeyStore, c.Topology.StrongClaims = keys, true }
		abortErr := apptest.ErrBoom
		refunding := func(op *apptest.MailOperation) {
			op.Abort = func(ctx context.Context, tx store.DB, to string, _ *retryproof.Failure) error {
				if abortErr != nil {
					return abortErr
				}
				return apptest.Credit(ctx, tx, to, 1)
			}
		}

		first := apptest.WatchedMailer(apptest.NewApp(t, strong), refunding)
		first.Send = func() error { return retryproof.NoEffect(nil) }
		_, err := first.Op.Do(t.Context(), apptest.Scope, "ann")
		first.WantError(err, retrytype.Unknown, retrytype.CodeUnknown)

		next := apptest.WatchedMailer(first.Replica(strong), refunding)
		next.After(time.Hour, 0, retrytype.StateUnknown)
		abortErr = nil
		if failover { // it may have lost a later call with this key
			next.SwitchOver()
			next.After(time.Hour, 0, retrytype.StateUnknown)
			continue
		}

		next.Clock.Advance(time.Hour)
		next.RunDue()
		next.WantBalance("ann", 1)
		next.Must(apptest.ErrOf(next.Op.Do(t.Context(), apptest.Scope, "ann")))

		// Had the first process only been paused, its release would now come too late to matter.
		first.DrainFor(5 * time.Second)
		next.After(0, 1, retrytype.StateSucceeded)
		next.WantBalance("ann", 1)
	}
}

func TestFailover_RejectionThatIsStoredLateDoesNotFreeTheKey(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := apptest.NewApp(t, apptest.SystemClock)
		a.Database.Timeline.Store(1)
		u := apptest.NewTopUp(a)
		u.WantStep("recover:top-up", 0) // records the first timeline

		// The first call is rejected, but the process cannot store that yet.
		var stalled atomic.Bool
		stalled.Store(true)
		u.Database.Intercept = func(name string, call func() error) error {
			if stalled.Load() && name == "operation.release" { // the load also orders each call after rewind
				return store.Unavailable(apptest.ErrBoom)
			}
			return call()
		}
		u.Call = func() error { return retryproof.NoEffect(apptest.ErrBoom) }
		u.WantUnknown(u.Do())
		rewind := u.Snapshot()

		// The client's retry takes over and pays. A failover loses that.
		apptest.Elapse(20 * time.Second)
		u.Must(u.Do())
		synctest.Wait()
		rewind()
		u.Database.Timeline.Add(1)
		stalled.Store(false)

		apptest.Elapse(10 * time.Second)
		u.Background()
		u.Pass(time.Minute)
		record, err := u.Op.Get(t.Context(), u.ID)
		u.Must(err)
		apptest.Equal(t, "state", record.State, retrytype.StateSucceeded)
		apptest.Equal(t, "distinct keys at the provider", len(slices.Compact(u.Keys)), 1)
	})
}

func TestFailover_LateRejectionFreesTheKeyIfNoCallIsRepeated(t *testing.T) {
	t.Parallel()
	for _, lag := range []time.Duration{0, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			a := apptest.NewApp(t, apptest.SystemClock)
			a.Database.Timeline.Store(1)
			u := apptest.NewTopUp(a, func(op *apptest.TopUpOperation) {
				op.Repeat = retryproof.Never()
				op.SearchLag = lag
			})
			u.LookupErr = retryproof.ErrNotAtProvider
			u.WantStep("recover:top-up", 0) // records the first timeline

			// A switchover starts while the provider rejects the call.
			var down atomic.Bool
			u.Database.Intercept = func(_ string, call func() error) error {
				if down.Load() {
					return store.Unavailable(apptest.ErrBoom)
				}
				return call()
			}
			u.Call = func() error {
				down.Store(true)
				return retryproof.NoEffect(apptest.ErrBoom)
			}
			u.Background()
			u.WantUnknown(u.Do())

			apptest.Elapse(3 * time.Second)
			u.Database.Timeline.Add(1)
			down.Store(false)
			u.Pass(10 * time.Minute)

			u.Must(u.Do())
			u.WantBalance("ann", 10)
		})
	}
}

func TestVoid_ThatAFailoverOvertakesWaitsForTheCheck(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	m.Database.Timeline.Store(1)
	restore.RequireCheck(m.Client, func(context.Context, bool) error { return nil })
	m.Must(restore.Checked(t.Context(), m.Client))

	rewind := m.Snapshot()
	m.Must(apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")))

	// The status check is admitted on the old primary, and writes to one that lacks the request.
	m.Database.On("operation.begin", func(call func() error) error {
		rewind()
		m.Database.Timeline.Add(1)
		return call()
	})
	_, _, err := m.Op.Void(t.Context(), apptest.Scope)
	m.WantError(err, retrytype.Unknown, retrytype.CodeUnavailable)

	_, err = m.Op.Get(t.Context(), m.Op.ID(apptest.Scope))
	apptest.Equal(t, "code of Get", retrytype.CodeOf(err), retrytype.CodeNotFound)
}

func TestCancel_ThatAFailoverOvertakesIsNotApplied(t *testing.T) {
	t.Parallel()
	m := apptest.WatchedMailer(apptest.NewApp(t))
	m.Must(m.Start("ann"))
	rewind := m.Snapshot()
	m.After(time.Second, 1, retrytype.StateSucceeded)

	// The action finds no loss on the old primary, and writes to one that lacks the call.
	m.Database.On("operation.cancel", func(call func() error) error {
		rewind()
		m.Database.Timeline.Add(1)
		return call()
	})
	m.Submit(admin.Cancel, admin.Queued)
	m.After(time.Minute, 1, retrytype.StateUnknown)
}

func TestClaim_ThatAFailoverOvertakesCallsOnlyIfItSurvived(t *testing.T) {
	t.Parallel()
	for _, lost := range []bool{false, true} {
		m := apptest.WatchedMailer(apptest.NewApp(t))
		rewind := m.Snapshot()
		m.Must(m.Start("ann"))

		// The claim commits on the old primary, and its acknowledgement arrives after the failover.
		m.Database.On("operation.claim", func(call func() error) error {
			err := call()
			if lost {
				rewind()
			}
			m.Database.Timeline.Add(1)
			return err
		})
		calls := 0
		m.Send = func() error {
			calls++
			return nil
		}
		_, _ = m.Step("recover:mail") // a lost claim is an error

		// Without the record, nothing would keep the client's retry from calling too.
		apptest.Equal(t, "called", calls > 0, !lost)
	}
}
