package app_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// The key must also be usable as soon as the database is back.
func TestOutage_DatabaseDownChargesNothing(t *testing.T) {
	t.Parallel()
	readOnly := retrytype.Reject(retrytype.CodeReadOnly, "read-only", nil)
	down := retrytype.Reject(retrytype.CodeUnavailable, "connection refused", nil)
	for _, c := range []struct {
		name string
		deps func(w *world, broken *bool)
	}{
		{"read-only", whileBroken(func(string) error { return readOnly }, nil)},
		{"away", whileBroken(func(string) error { return down }, nil)},
		{"locked", whileBroken(func(string) error { return retrytype.Reject(retrytype.CodeConflict, "locked", nil) }, nil)},
		{"acknowledgements lost, except for the release", whileBroken(nil, func(op string) error {
			if op == opRelease || strings.HasPrefix(op, "read ") {
				return nil
			}
			return errors.New("connection reset")
		})},
		{"read-only, with a healthy separate key store", func(w *world, broken *bool) {
			w.useKeyStore(nil)
			whileBroken(func(string) error { return readOnly }, nil)(w, broken)
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			broken := false
			w := newWorld(t, func(w *world) { c.deps(w, &broken) })
			broken = true
			for range 21 {
				got := w.send(request{key: keyK1})
				if got.status != http.StatusServiceUnavailable || got.header.Get("Retry-After") == "" {
					t.Fatalf("got %d %s, want 503 with Retry-After", got.status, got.body)
				}
				w.clock.Advance(time.Second)
			}
			w.wantNothing()
			broken = false
			want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
			w.wantCalls(1)
			w.wantCharges(1)
		})
	}
}

// whileBroken installs database hooks that are active while *broken is true.
func whileBroken(before, after func(op string) error) func(*world, *bool) {
	return func(w *world, broken *bool) {
		when := func(hook func(string) error) func(string) error {
			return func(op string) error {
				if hook == nil || !*broken {
					return nil
				}
				return hook(op)
			}
		}
		w.deps.DB = faultyDB{DB: w.store, before: when(before), after: when(after)}
	}
}

func TestOutage_KeyStoreDownFallsBackToDurableGuard(t *testing.T) {
	t.Parallel()
	down := true
	w := newWorld(t, func(w *world) { w.useKeyStore(&down) })
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		want(t, w.send(request{key: keyK1}), http.StatusConflict, retrytype.CodeInProgress)
		return next(ctx, r)
	})
	first := w.send(request{key: keyK1})
	want(t, first, http.StatusCreated, "")
	wantSame(t, w.send(request{key: keyK1}), first)
	want(t, w.send(request{key: keyK1, amount: 3500}), http.StatusUnprocessableEntity, retrytype.CodeKeyReused)
	w.psp.set(nil)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK2, ownOrder: true}), http.StatusAccepted, "")
	want(t, w.send(request{key: keyK2, ownOrder: true}), http.StatusAccepted, "")
	w.resolve(1)
	want(t, w.send(request{key: keyK2, ownOrder: true}), http.StatusCreated, "")
	down = false
	wantSame(t, w.send(request{key: keyK1}), first)
	if c := w.claim(keyK1); c == nil || c.Result != retrytype.StateSucceeded {
		t.Errorf("the claim: got %+v, want the response again", c)
	}

	w.wantCharges(2)
	w.wantCalls(3)
}

// Four acknowledgements fail, so the event is delivered five times.
func TestCredit_RedeliveriesApplyOnce(t *testing.T) {
	t.Parallel()
	var q *flakyQueue
	w := newWorld(t, func(w *world) {
		q = &flakyQueue{Queue: w.queue, finishesToFail: 4}
		w.deps.Queue = q
	})
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	if _, err := w.system.RelayOnce(t.Context(), 0); err != nil {
		t.Fatal(err)
	}

	for i := range 5 {
		n, err := w.system.WorkOnce(t.Context())
		if last := i == 4; (err == nil) != last || (n == 1) != last {
			t.Errorf("delivery %d: got %d, %v", i+1, n, err)
		}
		w.clock.Advance(30 * time.Second)
	}
	if got := w.queue.Stats(); q.received != 5 || got.Depth != 0 {
		t.Errorf("got %d deliveries, %+v, want 5 and an empty queue", q.received, got)
	}

	w.wantBalance(15_000)
	w.notify(1)
	w.wantScreen(1, 1)
	w.wantMetric("retryproof_inbox_messages_total result=applied", 1)
	w.wantMetric("retryproof_inbox_messages_total result=duplicate", 4)
	w.wantMetric("retryproof_notifications_total result=sent", 1)
}

func TestCredit_FailedMessageIsNotMarkedApplied(t *testing.T) {
	t.Parallel()
	failures := 2
	w := newWorld(t, func(w *world) {
		w.deps.DB = faultyDB{DB: w.store, before: func(op string) error {
			if op == "inbox.apply" && failures > 0 {
				failures--
				return errDatabase
			}
			return nil
		}}
	})
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	if _, err := w.system.RelayOnce(t.Context(), 0); err != nil {
		t.Fatal(err)
	}

	for range 2 {
		if _, err := w.system.WorkOnce(t.Context()); err == nil {
			t.Errorf("got no error, want a failure")
		}
		w.wantBalance(12_000)
		w.clock.Advance(2 * time.Second)
	}

	w.deliver()
	w.wantBalance(15_000)
	const event = `{"payment_id":"pay_1","caller":"u1","order_id":"42","merchant_id":"m1","amount":3000,"currency":"USD"}`
	for i, m := range []queue.Message{
		{ID: "x", Group: "g1", Type: "payment.succeeded", Body: []byte("{")},
		{ID: "y", Group: "g2", Type: "payment.succeeded", Body: []byte(event)},
		{ID: "pay_1:SUCCEEDED", Group: "g3", Type: "payment.captured", Body: []byte(event)},
	} {
		if err := w.queue.Send(t.Context(), m); err != nil {
			t.Fatal(err)
		}
		if _, err := w.system.WorkOnce(t.Context()); err == nil {
			t.Errorf("message %d: got no error, want a rejection", i)
		}
	}
	if a := w.audit(); a.Credits != 1 {
		t.Errorf("credits: got %d, want 1", a.Credits)
	}
}

func TestOutbox_KeepsEventDuringQueueOutage(t *testing.T) {
	t.Parallel()
	var q *flakyQueue
	w := newWorld(t, func(w *world) {
		q = &flakyQueue{Queue: w.queue, failSend: errors.New("no response")}
		w.deps.Queue = q
	})
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	for range 40 { // an outage must not dead-letter the event
		if n, err := w.system.RelayOnce(t.Context(), 0); n != 0 {
			t.Fatalf("got %d, %v", n, err)
		}
		w.clock.Advance(30 * time.Second)
	}

	w.wantOutbox(1)
	q.failSend = nil
	w.deliver()
	w.wantOutbox(0)
	w.wantBalance(15_000)
}

func TestOutbox_UnsendableEventIsDeadLettered(t *testing.T) {
	t.Parallel()
	var q *flakyQueue
	w := newWorld(t, func(w *world) {
		q = &flakyQueue{Queue: w.queue, failSend: retrytype.Reject(retrytype.CodePermanent, "too large", nil)}
		w.deps.Queue = q
	})
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	if n, err := w.system.RelayOnce(t.Context(), 0); n != 1 || err != nil {
		t.Errorf("got %d, %v, want 1 dead-lettered", n, err)
	}

	q.failSend = nil
	want(t, w.send(request{key: keyK2, ownOrder: true}), http.StatusCreated, "")
	w.deliver()
	w.wantBalance(15_000)
	if a := w.audit(); a.OutboxDeadLetters != 1 || a.OutboxWaiting != 0 {
		t.Errorf("got %+v, want 1 dead-lettered", a)
	}

	w.wantMetric("retryproof_outbox_events_total result=dead_lettered", 1)
	redrive := admin.Command{Kind: admin.Redrive, Targets: []string{"/" + idOf("u1", keyK1).Sub("SUCCEEDED")}, Reason: "x"}
	wantAction(t, w.submit("t-olga", redrive), admin.Done)
	w.deliver()
	w.wantBalance(18_000)
}

func TestOutbox_TwoRelaysKeepMerchantOrder(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var ids []string
	for i := range 20 {
		key := fmt.Sprintf("order-%d", i)
		want(t, w.send(request{key: key, ownOrder: true}), http.StatusCreated, "")
		ids = append(ids, refOf("u1", key)+":SUCCEEDED")
	}

	for relay := range 2 {
		if _, err := w.system.RelayOnce(t.Context(), relay); err != nil {
			t.Fatal(err)
		}
	}

	for i, want := range ids {
		got, err := w.queue.Receive(t.Context(), "payments/merchant-credit", 1, 0)
		if err != nil || len(got) != 1 || got[0].ID != want {
			t.Fatalf("event %d: got %+v, %v, want %s", i, got, err, want)
		}
		if _, err := w.queue.Ack(t.Context(), got[0]); err != nil {
			t.Fatal(err)
		}
	}
}

// If the journal rejects the entry, neither the payment's new state nor its event is written.
func TestCommit_RollbackPublishesNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.moved(string(idOf("u1", keyK1)), 1, start) // occupies the ref of the payment's entry

	if got := w.send(
		request{key: keyK1},
	); got.status != http.StatusAccepted &&
		got.status != http.StatusServiceUnavailable {
		t.Errorf("got %d %s, want 202 or 503", got.status, got.body)
	}

	w.at(7)
	if n, err := w.system.ResolveOnce(t.Context()); n != 1 || err == nil {
		t.Errorf("recovery: got %d, %v, want the commit's error", n, err)
	}

	w.wantCharges(1)
	w.wantState(keyK1, retrytype.StateUnknown)
	w.wantOutbox(0)
}

func TestReady_RequiresWritableDatabase(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.deps.DB = failing(w.store, "payments.ready", errDatabase) })
	want(t, w.get("/readyz"), http.StatusServiceUnavailable, retrytype.CodeUnavailable)
	want(t, w.get("/healthz"), http.StatusOK, "")
}

func TestPrune_DeletesOnlyExpiredRows(t *testing.T) {
	t.Parallel()
	w := newWorld(t, storyConfig)
	first := w.send(request{key: keyK1})
	w.deliver()
	prune := func(want int) {
		t.Helper()
		if n, err := w.system.PruneOnce(t.Context()); n != want || err != nil {
			t.Errorf("got %d, %v, want %d", n, err, want)
		}
	}

	w.at(3600)
	prune(0)
	w.at(3606) // lease plus ResponseTTL
	prune(1)   // the claim
	wantSame(t, w.send(request{key: keyK1}), first)
	w.at(31 * 24 * 3600)
	prune(4) // the new claim, the inbox row and two unread feed entries
	wantSame(t, w.send(request{key: keyK1}), first)
	w.wantCharges(1)
}

// The key store is down for the first request and back for its duplicate, and the processor is
// unreachable. The next retry must succeed.
func TestKeyStore_RecoveryDuringDuplicateBlocksNoKey(t *testing.T) {
	t.Parallel()
	down := true
	w := newWorld(t, func(w *world) { w.useKeyStore(&down) })
	w.psp.set(func(context.Context, psp.ChargeRequest, charging) (psp.Charge, error) {
		down = false
		want(t, w.send(request{key: keyK1}), http.StatusConflict, retrytype.CodeInProgress)
		return psp.Charge{}, retrytype.Reject(retrytype.CodeUnavailable, "connection refused", nil)
	})
	want(t, w.send(request{key: keyK1}), http.StatusServiceUnavailable, retrytype.CodeUnavailable)
	w.psp.set(nil)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
}
