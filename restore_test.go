package retryproof_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func (u *topUp) wantRestored(createdAt time.Time, want bool) {
	u.Helper()
	restored, err := u.op.Restore(u.Context(), scope, 10, createdAt)
	u.must(err)
	equal(u, "restored", restored, want)
}

func TestRestore_PreparesOnceAndMakesNoCall(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a)
		u.wantRestored(start, true)
		u.wantRestored(start, false)
		u.wantBalance("reserved", 10)

		report := retryproof.Report[string]{Source: "reconciliation", Reply: "ch_1"}
		u.must(errOf(u.op.Report(u.Context(), u.id, report)))
		u.wantRestored(start, false)
		u.wantSucceeded(0)
	})
}

func TestRestore_ExpiredProviderKeyIsNeverSent(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	u.wantRestored(start.Add(-2*time.Hour), true)

	u.lookupErr = nil
	u.recoverAfter(time.Minute, 1)
	u.wantSucceeded(0)
}

func TestRestore_ErrorLeavesNoRecord(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t), func(op *topUpOperation) {
		op.Prepare = func(context.Context, store.DB, int) error { return errBoom }
	})

	err := errOf(u.op.Restore(u.Context(), retrytype.Scope{}, 10, start))
	u.wantError(err, retrytype.NotDone, retrytype.CodeKeyMissing)
	u.wantInvalid(errOf(u.op.Restore(u.Context(), scope, 10, time.Time{})))
	equal(t, "error", errOf(u.op.Restore(u.Context(), scope, 10, start)), errBoom)
	u.wantError(errOf(u.op.Get(u.Context(), u.id)), retrytype.NotDone, retrytype.CodeNotFound)
}

func TestRequireCheck_HoldsRequestsAndNeverRepeatsAnOlderCall(t *testing.T) {
	t.Parallel()
	m := newMailer(newApp(t), func(op *mailOperation) { op.Repeat = retryproof.Within(month) })
	m.db.timeline.Store(1)
	var failure error
	var losses int
	m.RequireCheck(func(_ context.Context, lost bool) error {
		if lost && failure == nil {
			losses++
		}
		return failure
	})

	m.send = func() error { return errBoom }
	m.wantError(errOf(m.op.Do(t.Context(), scope, "ann")), retrytype.Unknown, retrytype.CodeUnknown)
	m.send = func() error { return nil }
	m.db.timeline.Add(1)

	// The check waits for the calls in flight, and then has to succeed.
	other := retrytype.Scope{Caller: "bob", Key: "k2"}
	for _, failure = range []error{nil, errBoom} {
		m.wantError(errOf(m.op.Do(t.Context(), other, "bob")), retrytype.Unknown, retrytype.CodeUnavailable)
		_, _, err := m.op.Void(t.Context(), other)
		m.wantError(err, retrytype.Unknown, retrytype.CodeUnavailable)
		m.clock.Advance(time.Minute)
	}

	failure = nil
	m.after(time.Minute, 1, retrytype.StateUnknown)
	m.must(errOf(m.op.Do(t.Context(), other, "bob")))
	equal(t, "checks after a loss", losses, 1)
}
