package client_test

import (
	"context"
	"runtime"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func cancelMail(m *apptest.Mailer) error {
	return m.Transact(m.Context(), func(ctx context.Context, tx store.DB) error { return m.Op.Cancel(ctx, tx, apptest.Scope) })
}

// crashMailer runs the background task with an attempt that ends inside the call.
func crashMailer(m *apptest.Mailer) {
	send := m.Send
	m.Send = func() error { runtime.Goexit(); return nil }
	_, _ = m.Step("recover:mail")
	m.Send = send
}

func TestStart_CallsOnceAfterCommit(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	m.Must(m.Start("ann"))
	m.Must(m.Start("ann"))
	m.WantError(m.Start("bob"), retrytype.NotDone, retrytype.CodeKeyReused)
	m.WantError(apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")), retrytype.Unknown, retrytype.CodeInProgress)
	apptest.Equal(t, "calls before the task runs", m.Calls, 0)

	m.After(0, 1, retrytype.StateSucceeded)
	m.Must(m.Start("ann"))
	m.After(time.Hour, 1, retrytype.StateSucceeded)

	result, err := m.Op.Do(t.Context(), apptest.Scope, "ann")
	m.Must(err)
	apptest.Equal(t, "result", result, "sent")
}

// If that call is rejected, its key is freed, and nothing would remain of the Start.
func TestStart_DuringDoIsInProgress(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	var started error
	m.Send = func() error {
		started = m.Start("ann")
		return retryproof.NoEffect(apptest.ErrBoom)
	}
	m.WantError(apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")), retrytype.NotDone, retrytype.CodeUnavailable)
	apptest.Equal(t, "Start during Do", retrytype.CodeOf(started), retrytype.CodeInProgress)

	m.Must(m.Start("ann"))
	m.After(0, 2, retrytype.StateScheduled)
	apptest.Equal(t, "Start during a started call", started, nil)
}

func TestStart_RejectsWhatItCannotHonor(t *testing.T) {
	t.Parallel()
	m, never := apptest.NewMailer(apptest.NewApp(t)), time.Unix(1<<62, 0)
	m.WantError(m.Start("ann", retryproof.At(never)), retrytype.NotDone, retrytype.CodeInvalid)
	m.WantError(m.Start("ann", retryproof.GiveUpAt(never)), retrytype.NotDone, retrytype.CodeInvalid)

	m = apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Timeout, op.Recovery.Timeout = time.Minute, time.Second })
	m.WantError(m.Start("ann"), retrytype.NotDone, retrytype.CodeInvalid)
}

func TestStart_IgnoredPrepareErrorRollsBack(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) {
		op.Prepare = func(context.Context, store.DB, string) error { return apptest.ErrBoom }
	})
	err := m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, _ = m.Op.Start(ctx, tx, apptest.Scope, "ann")
		return nil
	})
	apptest.Equal(t, "outcome", retrytype.OutcomeOf(err), retrytype.NotDone)
	m.WantStep("recover:mail", 0)
}

func TestStart_TakesTransactionFromContext(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	m.WantInvalid(apptest.ErrOf(m.Op.Start(t.Context(), nil, apptest.Scope, "ann")))
	m.WantInvalid(m.Publish(t.Context(), nil, retryproof.Event{}))

	m.Must(m.Transact(t.Context(), func(ctx context.Context, _ store.DB) error {
		m.Must(m.Publish(ctx, nil, retryproof.Event{}))
		_, err := m.Op.Start(ctx, nil, apptest.Scope, "ann")
		return err
	}))
	m.After(0, 1, retrytype.StateSucceeded)
}

func TestStart_WaitsAndCanBeCanceled(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	m.WantError(cancelMail(m), retrytype.NotDone, retrytype.CodeNotFound)
	m.Must(m.Start("ann", retryproof.At(apptest.Epoch.Add(time.Hour))))
	_ = m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		m.Must(m.Op.Cancel(ctx, tx, apptest.Scope))
		m.Aborted = nil
		return apptest.ErrBoom
	})
	m.After(59*time.Minute, 0, retrytype.StateScheduled)

	m.Must(cancelMail(m))
	m.Must(cancelMail(m))
	m.WantError(m.Start("ann"), retrytype.NotDone, retrytype.CodeStateChanged)
	m.After(time.Hour, 0, retrytype.StateVoid)
	apptest.Equal(t, "aborts", len(m.Aborted), 1)
}

func TestCancel_RejectedOnceTheCallBegins(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	m.Send = func() error {
		m.WantError(cancelMail(m), retrytype.NotDone, retrytype.CodeStateChanged)
		return nil
	}
	m.Must(m.Start("ann"))
	m.After(0, 1, retrytype.StateSucceeded)
}

func TestStart_RetriesRejectionsUntilItGivesUp(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	m.Send = func() error { return retryproof.Throttled(time.Minute) }
	m.Must(m.Start("ann", retryproof.GiveUpAt(apptest.Epoch.Add(90*time.Second))))

	m.After(0, 1, retrytype.StateScheduled)
	m.After(59*time.Second, 1, retrytype.StateScheduled)
	m.After(time.Second, 2, retrytype.StateScheduled)
	m.After(time.Minute, 2, retrytype.StateFailed)
	apptest.Equal(t, "failure", m.Aborted[0].Code, "expired")
}

func TestStart_LatestDeadlineApplies(t *testing.T) {
	t.Parallel()
	soon, late := apptest.Epoch.Add(time.Minute), apptest.Epoch.Add(2*time.Hour)
	tests := map[string]struct {
		first, second time.Time
		calls         int
		want          retrytype.State
	}{
		"later":   {soon, late, 1, retrytype.StateSucceeded},
		"earlier": {late, soon, 0, retrytype.StateFailed},
		"added":   {time.Time{}, soon, 0, retrytype.StateFailed},
		"removed": {soon, time.Time{}, 1, retrytype.StateSucceeded},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := apptest.NewMailer(apptest.NewApp(t))
			m.Must(m.Start("ann", retryproof.GiveUpAt(tt.first)))
			m.Must(m.Start("ann", retryproof.GiveUpAt(tt.second)))
			m.After(time.Hour, tt.calls, tt.want)
		})
	}
}

func TestStart_RetryWithRelativeDeadlineIsAccepted(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Repeat = retryproof.UpTo(3) })
	start := func() { m.Must(m.Start("ann", retryproof.GiveUpAt(m.Clock.Now().Add(10*time.Minute)))) }

	start()
	m.Send = func() error { return retryproof.Throttled(0) }
	m.After(time.Minute, 1, retrytype.StateScheduled)

	start()
	m.Send = func() error { return apptest.ErrBoom }
	m.After(time.Minute, 2, retrytype.StateUnknown)
	m.After(time.Hour, 2, retrytype.StateUnknown) // too late for a copy

	start()
	m.Send = func() error { return nil }
	m.After(time.Minute, 3, retrytype.StateSucceeded)

	start()
	m.After(time.Minute, 3, retrytype.StateSucceeded)
}

func TestStart_CannotExtendWorkThatIsBeingExpired(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	m.Must(m.Start("ann", retryproof.GiveUpAt(apptest.Epoch.Add(time.Minute))))
	m.Database.On("operation.transition", func(func() error) error { return store.Unavailable(apptest.ErrBoom) })
	m.After(time.Hour, 0, retrytype.StateScheduled)

	m.WantError(m.Start("ann"), retrytype.NotDone, retrytype.CodeStateChanged)
}

func TestStart_CrashWhileGivingUpCallsNothing(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Repeat = retryproof.Within(apptest.Month) })
	m.Must(m.Start("ann", retryproof.GiveUpAt(apptest.Epoch.Add(time.Minute))))

	m.Database.On("operation.transition", func(func() error) error { return store.Unavailable(apptest.ErrBoom) })
	m.After(time.Hour, 0, retrytype.StateScheduled)
	m.After(time.Hour, 0, retrytype.StateFailed)
}

func TestStart_UnknownOutcomeIsNeverRepeated(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*apptest.Mailer){
		"crash": crashMailer,
		"error": func(m *apptest.Mailer) { m.Send = func() error { return apptest.ErrBoom } },
		"panic": func(m *apptest.Mailer) { m.Send = func() error { panic(apptest.ErrBoom) } },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := apptest.NewMailer(apptest.NewApp(t))
			m.Must(m.Start("ann", retryproof.GiveUpAt(apptest.Epoch.Add(time.Minute))))
			fail(m)
			_, _ = m.Step("recover:mail")

			m.After(time.Hour, 1, retrytype.StateUnknown)
			m.After(time.Hour, 1, retrytype.StateUnknown)
			m.WantEvent("operation stuck")
		})
	}
}

func TestStart_WindowCountsFromFirstAttempt(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Repeat = retryproof.Within(time.Hour) })
	m.Send = func() error { return apptest.ErrBoom }
	m.Must(m.Start("ann", retryproof.At(apptest.Epoch.Add(apptest.Month))))

	m.After(apptest.Month, 1, retrytype.StateUnknown)
	m.Send = func() error { return retryproof.NoEffect(nil) } // says nothing about the first call
	m.After(59*time.Minute, 2, retrytype.StateUnknown)
	m.After(time.Minute, 2, retrytype.StateUnknown)
}

func TestStart_UnacknowledgedClaimStillCalls(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	m.Must(m.Start("ann"))
	m.Database.LoseAck("operation.claim", false)
	m.After(0, 1, retrytype.StateSucceeded)
}

func TestStart_CrashingWorkBacksOffAlertsAndCanBeResolved(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Repeat = retryproof.Within(apptest.Month) })
	m.Must(m.Start("ann"))
	for range 3600 {
		m.Clock.Advance(time.Second)
		crashMailer(m)
	}
	if m.Calls < 5 || m.Calls > 16 {
		t.Errorf("got %d crashes in an hour, want a backoff", m.Calls)
	}
	m.WantEvent("operation stuck")
	m.WantLog("retries continue")

	m.Clock.Advance(2 * time.Minute) // the last call may have just begun: its lease, then the lag
	m.Must(m.Op.Resolve(t.Context(), m.Op.ID(apptest.Scope), retryproof.Resolution[string]{State: retrytype.StateFailed, Actor: "olga", Reason: "crashes"}))
}

func TestStart_DueBeforeLostCommitsIsUnknown(t *testing.T) {
	t.Parallel()
	for due, want := range map[time.Duration]retrytype.State{0: retrytype.StateUnknown, time.Hour: retrytype.StateSucceeded} {
		m := apptest.NewMailer(apptest.NewApp(t))
		m.Must(m.Start("ann", retryproof.At(apptest.Epoch.Add(due))))
		m.Clock.Advance(time.Minute)
		m.Must(m.Control().Scheduler.Restore.MarkRestored(t.Context()))

		calls := 1
		if want == retrytype.StateUnknown {
			calls = 0
			m.Must(m.Op.RetryNow(t.Context(), m.Op.ID(apptest.Scope), "olga"))
			m.WantError(cancelMail(m), retrytype.NotDone, retrytype.CodeStateChanged)
		}
		m.After(time.Hour, calls, want)

		unknown, err := admin.New(m.Client).Unknown(t.Context(), admin.Filter{Name: "operation/mail"})
		m.Must(err)
		apptest.Equal(t, "listed as unknown", len(unknown.Items), 1-calls)
	}
}

// An operator who reads an earlier rejection would void the operation, and send it again.
func TestStart_UnknownOutcomeDoesNotShowEarlierRejection(t *testing.T) {
	t.Parallel()
	for _, crashes := range []bool{true, false} {
		m := apptest.NewMailer(apptest.NewApp(t))
		m.Send = func() error { return retryproof.NoEffect(apptest.ErrBoom) }
		m.Must(m.Start("ann"))
		m.After(0, 1, retrytype.StateScheduled)

		m.Clock.Advance(time.Minute)
		if crashes {
			crashMailer(m)
		} else {
			m.Must(m.Control().Scheduler.Restore.MarkRestored(t.Context()))
		}

		for range 2 {
			m.After(time.Hour, m.Calls, retrytype.StateUnknown)
			unknown, err := admin.New(m.Client).Unknown(t.Context(), admin.Filter{Contains: apptest.ErrBoom.Error()})
			m.Must(err)
			apptest.Equal(t, "operations that show the rejection", len(unknown.Items), 0)
		}
	}
}

// The lost commits may include the handler's transaction and the call that it started.
func TestStart_ForEventFromBeforeLostCommitsIsUnknown(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t, func(c *retryproof.Config) { c.Queue = nil }))
	m.Must(m.Subscribe("receipts", func(ctx context.Context, tx store.DB, message retryproof.Message) error {
		_, err := m.Op.Start(ctx, tx, message.Scope(), "ann")
		return err
	}))

	m.Must(m.PublishInTx(nil, retryproof.Event{}))
	m.Clock.Advance(time.Minute)
	m.Must(m.Control().Scheduler.Restore.MarkRestored(t.Context()))
	m.Clock.Advance(time.Minute)
	m.Must(m.PublishInTx(nil, retryproof.Event{}))
	m.DrainFor(5 * time.Second)

	unknown, err := m.Op.Unresolved(t.Context(), 10)
	m.Must(err)
	apptest.Equal(t, "unknown", len(unknown), 1)
	apptest.Equal(t, "calls", m.Calls, 1)
}

func TestBreaker_StarvesNoItem(t *testing.T) {
	t.Parallel()
	calls := map[string]int{}
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) {
		op.Recovery.Concurrency = 1
		op.Call = func(_ context.Context, key, _ string) (string, error) {
			calls[key]++
			return "", retryproof.NoEffect(nil)
		}
	})
	for _, key := range "abcdefgh" {
		m.Must(m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			_, err := m.Op.Start(ctx, tx, retrytype.Scope{Key: retrytype.Key(key)}, "ann")
			return err
		}))
	}

	// Every item is due at each probe, as when there are more than the breaker admits.
	for range 60 {
		_, _ = m.Step("recover:mail")
		m.Clock.Advance(time.Hour)
	}
	for _, n := range calls { // order: independent
		apptest.Equal(t, "tried again", n > 2, true)
	}
}

func TestStart_FailoverDuringClaimCallsNothing(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	m.Database.Timeline.Store(1)
	m.Must(m.Start("ann"))
	m.Database.Intercept = func(name string, call func() error) error {
		if name == "operation.claim" {
			m.Database.Timeline.Store(2)
		}
		return call()
	}

	m.After(time.Second, 0, retrytype.StateScheduled)
	m.After(time.Second, 0, retrytype.StateUnknown)
}

func TestDo_RetryMakesOverdueAttempt(t *testing.T) {
	t.Parallel()
	u := apptest.NewUnknown(t)
	u.WantUnknown(u.Do())
	u.Clock.Advance(11 * time.Second)
	u.Must(u.Do())
}

func TestStart_RejectionsDoNotDelayTheRepeat(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Repeat = retryproof.Within(5 * time.Minute) })
	m.Must(m.Start("ann"))
	m.Send = func() error { return retryproof.NoEffect(nil) }
	for i := range 10 {
		m.After(time.Hour, i+1, retrytype.StateScheduled)
	}

	m.Send = func() error { return apptest.ErrBoom }
	m.After(time.Hour, 11, retrytype.StateUnknown)
	m.Send = func() error { return nil }
	m.After(time.Minute, 12, retrytype.StateSucceeded)
}

// An operator who reads that no call was made would void the operation, and send it again.
func TestRecovery_SkippedAttemptDoesNotDenyEarlierCall(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) { op.Repeat = retryproof.Within(time.Minute) })
	m.Send = func() error { return apptest.ErrBoom }
	m.Must(m.Start("ann"))
	m.After(0, 1, retrytype.StateUnknown)

	m.Clock.Advance(time.Hour)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	m.Database.On("operation.claim", func(call func() error) error { defer cancel(); return call() })
	for _, task := range m.Tasks() {
		if task.Name == "recover:mail" {
			_, _ = task.RunOnce(ctx)
		}
	}

	m.After(time.Hour, 1, retrytype.StateUnknown)
	unknown, err := admin.New(m.Client).Unknown(t.Context(), admin.Filter{Contains: apptest.ErrBoom.Error()})
	m.Must(err)
	apptest.Equal(t, "operations that show the error of the call", len(unknown.Items), 1)
}

func TestStart_FirstCallLeavesTheCreationTimeAlone(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t))
	m.Must(m.Start("ann"))
	m.After(time.Hour, 1, retrytype.StateSucceeded)

	record, err := m.Op.Get(t.Context(), m.Op.ID(apptest.Scope))
	m.Must(err)
	apptest.Equal(t, "CreatedAt", record.CreatedAt, apptest.Epoch)
	apptest.Equal(t, "FirstCallAt", record.FirstCallAt, apptest.Epoch.Add(time.Hour))
}

// A deploy or the end of the window stops the repeats, and an empty search then fails the request.
func TestStart_DoesNotRelyOnARequestThatASearchMayFail(t *testing.T) {
	t.Parallel()
	m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) {
		op.Repeat = retryproof.Within(time.Hour)
		op.Lookup = func(context.Context, string, string) (string, error) { return "", retryproof.ErrNotAtProvider }
		op.SearchLag = time.Minute
		op.Reference = func(reply string) string { return reply }
	})
	m.Send = func() error { return apptest.ErrBoom }

	_, err := m.Op.Do(m.Context(), apptest.Scope, "ann")
	apptest.Equal(t, "code of Do", retrytype.CodeOf(err), retrytype.CodeUnknown)
	m.After(time.Minute, 2, retrytype.StateUnknown)

	apptest.Equal(t, "code of Start", retrytype.CodeOf(m.Start("ann")), retrytype.CodeInProgress)
}
