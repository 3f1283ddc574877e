package retryproof_test

import (
	"context"
	"runtime"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

type mailOperation = retryproof.Operation[store.DB, string, string, string]

// mailer has an operation whose provider does not deduplicate.
type mailer struct {
	*app
	op      *retryproof.Runner[store.DB, string, string, string]
	calls   int
	send    func() error
	aborted []*retryproof.Failure
}

func newMailer(a *app, configure ...func(*mailOperation)) *mailer {
	m := &mailer{app: a, send: func() error { return nil }}
	op := mailOperation{
		Repeat:    retryproof.Never(),
		SendsOnce: true,
		Call: func(context.Context, string, string) (string, error) {
			m.calls++
			return "sent", m.send()
		},
		Abort: func(_ context.Context, _ store.DB, _ string, failure *retryproof.Failure) error {
			m.aborted = append(m.aborted, failure)
			return nil
		},
	}
	for _, f := range configure {
		f(&op)
	}

	var err error
	m.op, err = retryproof.Define(a.Client, "mail", op)
	a.must(err)
	return m
}

func (m *mailer) start(to string, opts ...retryproof.StartOption) error {
	return m.Transact(m.Context(), func(ctx context.Context, tx store.DB) error {
		return m.op.Start(ctx, tx, scope, to, opts...)
	})
}

func (m *mailer) cancel() error {
	return m.Transact(m.Context(), func(ctx context.Context, tx store.DB) error { return m.op.Cancel(ctx, tx, scope) })
}

// after advances the clock, runs the background task and checks the result.
func (m *mailer) after(d time.Duration, calls int, state retrytype.State) {
	m.Helper()
	m.clock.Advance(d)
	_, _ = m.step("recover:mail")

	record, err := m.op.Get(m.Context(), m.op.ID(scope))
	m.must(err)
	equal(m, "calls", m.calls, calls)
	equal(m, "state", record.State, state)
}

// crash runs the background task with an attempt that ends inside the call.
func (m *mailer) crash() {
	send := m.send
	m.send = func() error { runtime.Goexit(); return nil }
	_, _ = m.step("recover:mail")
	m.send = send
}

func TestStart_CallsOnceAfterCommit(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t))
	m.must(m.start("ann"))
	m.must(m.start("ann"))
	m.wantError(m.start("bob"), retrytype.NotDone, retrytype.CodeKeyReused)
	m.wantError(errOf(m.op.Do(t.Context(), scope, "ann")), retrytype.Unknown, retrytype.CodeInProgress)
	equal(t, "calls before the task runs", m.calls, 0)

	m.after(0, 1, retrytype.StateSucceeded)
	m.must(m.start("ann"))
	m.after(time.Hour, 1, retrytype.StateSucceeded)

	result, err := m.op.Do(t.Context(), scope, "ann")
	m.must(err)
	equal(t, "result", result, "sent")
}

// If that call is rejected, its key is freed, and nothing would remain of the Start.
func TestStart_DuringDoIsInProgress(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t))
	var started error
	m.send = func() error {
		started = m.start("ann")
		return retryproof.NoEffect(errBoom)
	}
	m.wantError(errOf(m.op.Do(t.Context(), scope, "ann")), retrytype.NotDone, retrytype.CodeUnavailable)
	equal(t, "Start during Do", retrytype.CodeOf(started), retrytype.CodeInProgress)

	m.must(m.start("ann"))
	m.after(0, 2, retrytype.StateScheduled)
	equal(t, "Start during a started call", started, nil)
}

func TestStart_RejectsWhatItCannotHonor(t *testing.T) {
	t.Parallel()
	m, never := newMailer(newApp(t)), time.Unix(1<<62, 0)
	m.wantError(m.start("ann", retryproof.At(never)), retrytype.NotDone, retrytype.CodeInvalid)
	m.wantError(m.start("ann", retryproof.GiveUpAt(never)), retrytype.NotDone, retrytype.CodeInvalid)

	m = newMailer(newApp(t), func(op *mailOperation) { op.Timeout, op.Recovery.Timeout = time.Minute, time.Second })
	m.wantError(m.start("ann"), retrytype.NotDone, retrytype.CodeInvalid)
}

func TestStart_IgnoredPrepareErrorRollsBack(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t), func(op *mailOperation) {
		op.Prepare = func(context.Context, store.DB, string) error { return errBoom }
	})
	err := m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_ = m.op.Start(ctx, tx, scope, "ann")
		return nil
	})
	equal(t, "outcome", retrytype.OutcomeOf(err), retrytype.NotDone)
	m.wantStep("recover:mail", 0)
}

func TestStart_TakesTransactionFromContext(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t))
	m.wantInvalid(m.op.Start(t.Context(), nil, scope, "ann"))
	m.wantInvalid(m.Publish(t.Context(), nil, retryproof.Event{}))

	m.must(m.Transact(t.Context(), func(ctx context.Context, _ store.DB) error {
		m.must(m.Publish(ctx, nil, retryproof.Event{}))
		return m.op.Start(ctx, nil, scope, "ann")
	}))
	m.after(0, 1, retrytype.StateSucceeded)
}

func TestStart_WaitsAndCanBeCanceled(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t))
	m.wantError(m.cancel(), retrytype.NotDone, retrytype.CodeNotFound)
	m.must(m.start("ann", retryproof.At(start.Add(time.Hour))))
	_ = m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		m.must(m.op.Cancel(ctx, tx, scope))
		m.aborted = nil
		return errBoom
	})
	m.after(59*time.Minute, 0, retrytype.StateScheduled)

	m.must(m.cancel())
	m.must(m.cancel())
	m.wantError(m.start("ann"), retrytype.NotDone, retrytype.CodeStateChanged)
	m.after(time.Hour, 0, retrytype.StateVoid)
	equal(t, "aborts", len(m.aborted), 1)
}

func TestCancel_RejectedOnceTheCallBegins(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t))
	m.send = func() error {
		m.wantError(m.cancel(), retrytype.NotDone, retrytype.CodeStateChanged)
		return nil
	}
	m.must(m.start("ann"))
	m.after(0, 1, retrytype.StateSucceeded)
}

func TestStart_RetriesRejectionsUntilItGivesUp(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t))
	m.send = func() error { return retryproof.Throttled(time.Minute) }
	m.must(m.start("ann", retryproof.GiveUpAt(start.Add(90*time.Second))))

	m.after(0, 1, retrytype.StateScheduled)
	m.after(59*time.Second, 1, retrytype.StateScheduled)
	m.after(time.Second, 2, retrytype.StateScheduled)
	m.after(time.Minute, 2, retrytype.StateFailed)
	equal(t, "failure", m.aborted[0].Code, "expired")
}

func TestStart_CrashWhileGivingUpCallsNothing(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t), func(op *mailOperation) { op.Repeat = retryproof.Within(month) })
	m.must(m.start("ann", retryproof.GiveUpAt(start.Add(time.Minute))))

	m.db.on("operation.transition", func(func() error) error { return store.Unavailable(errBoom) })
	m.after(time.Hour, 0, retrytype.StateScheduled)
	m.after(time.Hour, 0, retrytype.StateFailed)
}

func TestStart_UnknownOutcomeIsNeverRepeated(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*mailer){
		"crash": (*mailer).crash,
		"error": func(m *mailer) { m.send = func() error { return errBoom } },
		"panic": func(m *mailer) { m.send = func() error { panic(errBoom) } },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newMailer(newApp(t))
			m.must(m.start("ann", retryproof.GiveUpAt(start.Add(time.Minute))))
			fail(m)
			_, _ = m.step("recover:mail")

			m.after(time.Hour, 1, retrytype.StateUnknown)
			m.after(time.Hour, 1, retrytype.StateUnknown)
			m.wantEvent("operation stuck")
		})
	}
}

func TestStart_WindowCountsFromFirstAttempt(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t), func(op *mailOperation) { op.Repeat = retryproof.Within(time.Hour) })
	m.send = func() error { return errBoom }
	m.must(m.start("ann", retryproof.At(start.Add(month))))

	m.after(month, 1, retrytype.StateUnknown)
	m.send = func() error { return retryproof.NoEffect(nil) } // says nothing about the first call
	m.after(59*time.Minute, 2, retrytype.StateUnknown)
	m.after(time.Minute, 2, retrytype.StateUnknown)
}

func TestStart_UnacknowledgedClaimStillCalls(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t))
	m.must(m.start("ann"))
	m.db.loseAck("operation.claim", false)
	m.after(0, 1, retrytype.StateSucceeded)
}

func TestStart_CrashingWorkBacksOffAlertsAndCanBeResolved(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t), func(op *mailOperation) { op.Repeat = retryproof.Within(month) })
	m.must(m.start("ann"))
	for range 3600 {
		m.clock.Advance(time.Second)
		m.crash()
	}
	if m.calls < 5 || m.calls > 16 {
		t.Errorf("got %d crashes in an hour, want a backoff", m.calls)
	}
	m.wantEvent("operation stuck")

	m.clock.Advance(time.Minute)
	m.must(m.op.Resolve(t.Context(), m.op.ID(scope), retryproof.Resolution[string]{State: retrytype.StateFailed, Actor: "olga", Reason: "crashes"}))
}

func TestStart_DueBeforeLostCommitsIsUnknown(t *testing.T) {
	t.Parallel()
	for due, want := range map[time.Duration]retrytype.State{0: retrytype.StateUnknown, time.Hour: retrytype.StateSucceeded} {
		m := newMailer(newApp(t))
		m.must(m.start("ann", retryproof.At(start.Add(due))))
		m.clock.Advance(time.Minute)
		m.must(m.Control().Scheduler.Restore.MarkRestored(t.Context()))

		calls := 1
		if want == retrytype.StateUnknown {
			calls = 0
			m.must(m.op.RetryNow(t.Context(), m.op.ID(scope), "olga"))
			m.wantError(m.cancel(), retrytype.NotDone, retrytype.CodeStateChanged)
		}
		m.after(time.Hour, calls, want)

		unknown, err := admin.New(m.Client).Unknown(t.Context(), admin.Filter{Name: "operation/mail"})
		m.must(err)
		equal(t, "listed as unknown", len(unknown.Items), 1-calls)
	}
}

// An operator who reads an earlier rejection would void the operation, and send it again.
func TestStart_UnknownOutcomeDoesNotShowEarlierRejection(t *testing.T) {
	t.Parallel()
	for _, crashes := range []bool{true, false} {
		m := newMailer(newApp(t))
		m.send = func() error { return retryproof.NoEffect(errBoom) }
		m.must(m.start("ann"))
		m.after(0, 1, retrytype.StateScheduled)

		m.clock.Advance(time.Minute)
		if crashes {
			m.crash()
		} else {
			m.must(m.Control().Scheduler.Restore.MarkRestored(t.Context()))
		}

		for range 2 {
			m.after(time.Hour, m.calls, retrytype.StateUnknown)
			unknown, err := admin.New(m.Client).Unknown(t.Context(), admin.Filter{Contains: errBoom.Error()})
			m.must(err)
			equal(t, "operations that show the rejection", len(unknown.Items), 0)
		}
	}
}

// The lost commits may include the handler's transaction and the call that it started.
func TestStart_ForEventFromBeforeLostCommitsIsUnknown(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t, func(c *retryproof.Config) { c.Queue = nil }))
	m.must(m.Subscribe("receipts", func(ctx context.Context, tx store.DB, message retryproof.Message) error {
		return m.op.Start(ctx, tx, message.Scope(), "ann")
	}))

	m.must(m.publish(nil, retryproof.Event{}))
	m.clock.Advance(time.Minute)
	m.must(m.Control().Scheduler.Restore.MarkRestored(t.Context()))
	m.clock.Advance(time.Minute)
	m.must(m.publish(nil, retryproof.Event{}))
	m.drainFor(5 * time.Second)

	unknown, err := m.op.Unresolved(t.Context(), 10)
	m.must(err)
	equal(t, "unknown", len(unknown), 1)
	equal(t, "calls", m.calls, 1)
}

func TestBreaker_StarvesNoItem(t *testing.T) {
	t.Parallel()
	calls := map[string]int{}
	m := newMailer(newApp(t), func(op *mailOperation) {
		op.Recovery.Concurrency = 1
		op.Call = func(_ context.Context, key, _ string) (string, error) {
			calls[key]++
			return "", retryproof.NoEffect(nil)
		}
	})
	for _, key := range "abcdefgh" {
		m.must(m.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			return m.op.Start(ctx, tx, retrytype.Scope{Key: retrytype.Key(key)}, "ann")
		}))
	}

	// Every item is due at each probe, as when there are more than the breaker admits.
	for range 60 {
		_, _ = m.step("recover:mail")
		m.clock.Advance(time.Hour)
	}
	for _, n := range calls { // order: independent
		equal(t, "tried again", n > 2, true)
	}
}

func TestStart_FailoverDuringClaimCallsNothing(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t))
	m.db.timeline.Store(1)
	m.must(m.start("ann"))
	m.db.intercept = func(name string, call func() error) error {
		if name == "operation.claim" {
			m.db.timeline.Store(2)
		}
		return call()
	}

	m.after(time.Second, 0, retrytype.StateScheduled)
	m.after(time.Second, 0, retrytype.StateUnknown)
}

func TestStart_UnreadableInputStaysScheduled(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	newer, older := deploy[withCurrency](a), deploy[amountOnly](a)
	a.must(newer.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		return newer.op.Start(ctx, tx, scope, withCurrency{3000, "JPY"})
	}))

	equal(t, "booked by the older release", older.recover(), 0)
	record, err := newer.op.Get(t.Context(), newer.op.ID(scope))
	a.must(err)
	equal(t, "state", record.State, retrytype.StateScheduled)
	equal(t, "booked by the newer release", newer.recover(), 1)
}

func TestDo_RetryMakesOverdueAttempt(t *testing.T) {
	t.Parallel()
	u := newUnknown(t)
	u.wantUnknown(u.do())
	u.clock.Advance(11 * time.Second)
	u.must(u.do())
}

func TestStart_RejectionsDoNotDelayTheRepeat(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t), func(op *mailOperation) { op.Repeat = retryproof.Within(5 * time.Minute) })
	m.must(m.start("ann"))
	m.send = func() error { return retryproof.NoEffect(nil) }
	for i := range 10 {
		m.after(time.Hour, i+1, retrytype.StateScheduled)
	}

	m.send = func() error { return errBoom }
	m.after(time.Hour, 11, retrytype.StateUnknown)
	m.send = func() error { return nil }
	m.after(time.Minute, 12, retrytype.StateSucceeded)
}

// An operator who reads that no call was made would void the operation, and send it again.
func TestRecovery_SkippedAttemptDoesNotDenyEarlierCall(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t), func(op *mailOperation) { op.Repeat = retryproof.Within(time.Minute) })
	m.send = func() error { return errBoom }
	m.must(m.start("ann"))
	m.after(0, 1, retrytype.StateUnknown)

	m.clock.Advance(time.Hour)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	m.db.on("operation.claim", func(call func() error) error { defer cancel(); return call() })
	for _, task := range m.Tasks() {
		if task.Name == "recover:mail" {
			_, _ = task.RunOnce(ctx)
		}
	}

	m.after(time.Hour, 1, retrytype.StateUnknown)
	unknown, err := admin.New(m.Client).Unknown(t.Context(), admin.Filter{Contains: errBoom.Error()})
	m.must(err)
	equal(t, "operations that show the error of the call", len(unknown.Items), 1)
}
