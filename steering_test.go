package retryproof_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// submit applies an operator's action to the email, and checks its status.
func (m *mailer) submit(kind admin.Kind, want admin.ActionStatus) {
	m.Helper()
	command := admin.Command{Kind: kind, Targets: []string{string(m.op.ID(scope))}, Actor: "olga", Reason: "checked"}
	actions, err := admin.New(m.Client).Submit(m.Context(), command)
	m.must(err)
	equal(m, "status ("+actions[0].Detail+")", actions[0].Status, want)
}

// unknownMail returns a mailer without Abort, whose first call has ended with a plain error.
func unknownMail(t *testing.T, repeat retryproof.Repeat) *mailer {
	m := newMailer(newApp(t), func(op *mailOperation) { op.Repeat, op.Abort = repeat, nil })
	m.send = func() error { return errBoom }
	m.must(m.start("ann"))
	m.after(0, 1, retrytype.StateUnknown)
	return m
}

func TestCallAgain_WithoutWarningEndsWithTheWindow(t *testing.T) {
	t.Parallel()
	m := unknownMail(t, retryproof.Within(time.Hour))
	m.send = func() error { return retryproof.NoEffect(errBoom) }
	m.submit(admin.CallAgain, admin.Done)
	m.after(time.Second, 2, retrytype.StateUnknown)

	m.send = func() error { return nil }
	m.after(2*time.Hour, 2, retrytype.StateUnknown)

	m.submit(admin.CallAgain, admin.Done)
	m.after(time.Second, 3, retrytype.StateSucceeded)
}

func TestCallAgain_DoesNotOverrideALaterResolution(t *testing.T) {
	t.Parallel()
	m := unknownMail(t, retryproof.Never())
	m.db.on("operation.again", func(write func() error) error {
		failed := retryproof.Resolution[string]{State: retrytype.StateFailed, Actor: "olga", Reason: "sent by hand"}
		m.must(m.op.Resolve(t.Context(), m.op.ID(scope), failed))
		return write()
	})
	m.submit(admin.CallAgain, admin.Failed)
	m.after(time.Second, 1, retrytype.StateFailed)
}

func TestActions_DoNotApplyToALaterCall(t *testing.T) {
	t.Parallel()
	tests := []struct {
		kind  admin.Kind
		write string
		err   error
		state retrytype.State
	}{
		{admin.CallAgain, "operation.again", errBoom, retrytype.StateUnknown},
		{admin.CallAgain, "operation.again", &retryproof.Failure{}, retrytype.StateFailed},
		{admin.DismissFailure, "operation.dismiss", &retryproof.Failure{}, retrytype.StateFailed},
	}
	for _, tt := range tests {
		m := newMailer(newApp(t), func(op *mailOperation) { op.Abort = nil })
		m.send = func() error { return tt.err }
		m.must(m.start("ann"))
		m.after(0, 1, tt.state)

		m.db.on(tt.write, func(write func() error) error {
			m.submit(admin.CallAgain, admin.Done)
			m.after(time.Second, 2, tt.state)
			return write()
		})
		m.submit(tt.kind, admin.Failed)
		m.after(time.Second, 2, tt.state)
	}
}

func TestRetryNow_RejectsALastCopy(t *testing.T) {
	t.Parallel()
	m := unknownMail(t, retryproof.UpTo(2))
	m.wantError(m.op.RetryNow(t.Context(), m.op.ID(scope), "olga"), retrytype.NotDone, retrytype.CodeStateChanged)

	m.submit(admin.CallAgain, admin.Done)
	m.after(0, 2, retrytype.StateUnknown)
}

func TestRestore_CountsACallThatFollowedARefusal(t *testing.T) {
	t.Parallel()
	for _, hurried := range []bool{true, false} {
		m := watchedMailer(newApp(t))
		m.send = func() error { return retryproof.Throttled(time.Hour) }
		m.must(m.start("ann"))
		m.after(0, 1, retrytype.StateScheduled)
		rewind := m.snapshot()

		m.send = func() error { return nil }
		want := retrytype.StateSucceeded
		if hurried {
			m.submit(admin.Retry, admin.Done)
			m.after(5*time.Minute, 2, retrytype.StateSucceeded)
			want = retrytype.StateUnknown
		}
		receivedAt := m.clock.Now()

		rewind()
		m.switchOver()
		m.runDue()
		m.must(errOf(m.op.Restore(t.Context(), scope, "ann", receivedAt)))
		m.after(2*time.Hour, 2, want)
	}
}

// Such a request expires with its window, and no operator can have it called again.
func TestStart_BesideAnUncalledDoIsInProgress(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t), func(op *mailOperation) {
		op.Abort = func(context.Context, store.DB, string, *retryproof.Failure) error { return errBoom }
	})
	m.send = func() error { return retryproof.NoEffect(errBoom) }
	m.wantError(errOf(m.op.Do(t.Context(), scope, "ann")), retrytype.Unknown, retrytype.CodeUnknown)
	m.wantError(m.start("ann"), retrytype.Unknown, retrytype.CodeInProgress)
}
