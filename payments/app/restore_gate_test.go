package app_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/httpapi"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// timelines is a database that reports its failovers, as PostgreSQL does. before runs ahead of an update.
type timelines struct {
	store.DB
	timeline int
	before   func()
}

func (d *timelines) Lineage() string { return fmt.Sprint("cluster/", d.timeline) }

func (d *timelines) Update(ctx context.Context, op store.Op) error {
	if once := d.before; once != nil {
		d.before = nil
		once()
	}
	return d.DB.Update(ctx, op)
}

// losses are the ways in which a database loses the commits since a backup.
var losses = map[string]func(w *world, restore func()){
	"failover": func(w *world, restore func()) {
		restore()
		w.deps.DB.(*timelines).timeline++
	},
	"restore under the running process": func(w *world, restore func()) {
		w.clock.Advance(5 * time.Second)
		w.runTask("check")
		restore()
		w.clock.Advance(time.Second)
	},
	"restore of an old backup": func(w *world, restore func()) {
		restore()
		w.clock.Advance(time.Hour)
		w.system = w.process(w.deps)
	},
	"restore of a fresh backup": func(w *world, restore func()) {
		restore()
		w.system = w.process(w.deps)
	},
}

// eachLoss runs test in a world whose processor cannot be listed while *down is set.
func eachLoss(t *testing.T, test func(t *testing.T, w *world, down *bool, lose func(restore func()))) {
	t.Helper()
	for name, lose := range losses {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, down := guardedWorld(t)
			test(t, w, down, func(restore func()) { lose(w, restore) })
		})
	}
}

func guardedWorld(t *testing.T) (w *world, down *bool) {
	t.Helper()
	down = new(bool)
	w = newWorld(t, withOperators, func(w *world) { w.deps.DB, w.deps.Lister = &timelines{DB: w.store}, unlistable{w.psp.Client, down} })
	w.awaitCheck()
	return w, down
}

// awaitCheck lets the service notice a loss, and the calls in flight end, and checks that it is then ready.
func (w *world) awaitCheck() {
	w.t.Helper()
	for range 2 {
		w.runTask("check")
		w.clock.Advance(10 * time.Second)
	}
	if err := restore.Checked(w.t.Context(), w.system.Client()); err != nil {
		w.t.Errorf("after the check: %v", err)
	}
}

func wantUnchecked(t *testing.T, got response) {
	t.Helper()
	want(t, got, http.StatusServiceUnavailable, retrytype.CodeUnavailable)
	if got.header.Get("Retry-After") == "" || strings.Contains(got.body, "no money") || strings.Contains(got.body, "nothing") {
		t.Errorf("got %v %s, want Retry-After and no claim that nothing happened", got.header, got.body)
	}
}

func TestGate_LostPaymentIsNeverReportedAsUnpaid(t *testing.T) {
	t.Parallel()
	eachLoss(t, func(t *testing.T, w *world, down *bool, lose func(func())) {
		restore := w.backUp()
		want(t, w.send(sale("a", "7", "pm_1")), http.StatusCreated, "")
		*down = true
		lose(restore)

		show := request{method: http.MethodGet, path: salePath("a"), token: "t-m1"}
		for range 3 {
			for _, r := range []request{
				show, sale("b", "7", "pm_1"), sale("a", "7", "pm_1"), refundSale("a", "1"),
				{path: "/payments/resolve", token: "t-m1", key: "a"},
				{path: salePath("a") + "/cancel", token: "t-m1"},
				{method: http.MethodGet, path: "/payments?order_id=7", token: "t-m1"},
				{method: http.MethodGet, path: "/merchants/m1/balance", token: "t-m1"},
				{method: http.MethodGet, path: "/devices/phone/last-action"},
				{method: http.MethodGet, path: "/readyz"},
			} {
				wantUnchecked(t, w.send(r))
			}
			w.clock.Advance(time.Minute)
		}

		*down = false
		w.awaitCheck()
		want(t, w.send(show), http.StatusOK, "")
		want(t, w.send(sale("b", "7", "pm_1")), http.StatusConflict, retrytype.CodeStateChanged)
		w.wantCharges(1)
	})
}

func TestGate_PaymentWhoseEndWasLostIsNotCharged(t *testing.T) {
	t.Parallel()
	eachLoss(t, func(t *testing.T, w *world, _ *bool, lose func(func())) {
		w.fault(pspemulator.Fault{Do: pspemulator.LoseRequest})
		want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
		restore := w.backUp()

		w.forceVoid(w.system.Charges, idOf("u1", keyK1))
		want(t, w.send(request{key: keyK2}), http.StatusCreated, "")
		lose(restore)

		w.catchUp()
		w.wantState(keyK1, retrytype.StateFailed)
		w.wantState(keyK2, retrytype.StateSucceeded)
		w.wantCharges(1)
	})
}

// The processor returns a 500 for the request that uses up the key, and replays it to every retry.
func TestGate_PaymentEndsIfItsKeyIsSpentOnAServerError(t *testing.T) {
	t.Parallel()
	for _, when := range []pspemulator.When{pspemulator.BeforeEffect, pspemulator.AfterEffect} {
		t.Run(string(when), func(t *testing.T) {
			t.Parallel()
			eachLoss(t, func(t *testing.T, w *world, _ *bool, lose func(func())) {
				w.fault(pspemulator.Fault{Do: pspemulator.LoseRequest})
				want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
				restore := w.backUp()
				want(t, w.send(sale("b", "7", "pm_1")), http.StatusCreated, "") // its charge proves the loss
				lose(restore)

				w.fault(pspemulator.Fault{Do: pspemulator.Error500, When: when})
				w.catchUp()
				w.wantState(keyK1, retrytype.StateFailed)
				w.wantCharges(1)
			})
		})
	}
}

func TestGate_RefundWhoseEndWasLostIsNotMade(t *testing.T) {
	t.Parallel()
	eachLoss(t, func(t *testing.T, w *world, _ *bool, lose func(func())) {
		w.send(request{key: keyK1})
		w.fault(pspemulator.Fault{Operation: pspemulator.OperationRefund, Do: pspemulator.LoseRequest})
		want(t, w.send(lostRefund("a")), http.StatusAccepted, "")
		restore := w.backUp()

		want(t, w.send(lostRefund("b")), http.StatusCreated, "") // an operator has voided the first
		lose(restore)
		w.catchUp()
		if got := len(w.core.Refunds()); got != 1 {
			t.Errorf("got %d refunds, want 1", got)
		}
	})
}

func TestGate_RecoveryStillLearnsTheOutcome(t *testing.T) {
	t.Parallel()
	eachLoss(t, func(t *testing.T, w *world, _ *bool, lose func(func())) {
		w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
		want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
		lose(w.backUp())

		w.catchUp()
		w.wantState(keyK1, retrytype.StateSucceeded)
		w.wantCharges(1)
	})
}

// The request has passed the gate when its own claim becomes the first write to the new primary.
func TestGate_FailoverDuringTheClaimChargesNothing(t *testing.T) {
	t.Parallel()
	w, _ := guardedWorld(t)
	restore := w.backUp()
	want(t, w.send(sale("a", "7", "pm_1")), http.StatusCreated, "")

	w.deps.DB.(*timelines).before = func() { losses["failover"](w, restore) }
	want(t, w.send(sale("b", "7", "pm_1")), http.StatusAccepted, "")
	w.catchUp()
	w.wantCharges(1)
	w.wantProcessorBalance(3000)
}

func TestGate_RollingRestartNeedsNoProcessor(t *testing.T) {
	t.Parallel()
	w, down := guardedWorld(t)
	*down = true

	for range 3 {
		next := w.process(w.deps)
		sendTo(t, next, request{method: http.MethodGet, path: "/readyz"})
		w.clock.Advance(2 * time.Second)
		want(t, w.get("/readyz"), http.StatusOK, "")

		w.system = next
		want(t, w.get("/payments/pay_none"), http.StatusNotFound, retrytype.CodeNotFound)
	}
}

func TestGate_LastActionIsRebuilt(t *testing.T) {
	t.Parallel()
	eachLoss(t, func(t *testing.T, w *world, _ *bool, lose func(func())) {
		restore := w.backUp()
		w.send(request{key: keyK1, header: http.Header{httpapi.HeaderDevice: {"phone"}, httpapi.HeaderDeviceAction: {"4"}}})
		lose(restore)

		w.awaitCheck()
		if got := w.get("/devices/phone/last-action"); !strings.Contains(got.body, string(idOf("u1", keyK1))) {
			t.Errorf("got %d %s, want the rebuilt payment", got.status, got.body)
		}
	})
}

// The loss has no payment to show for it, and the dispute is older than any that the check lists.
func TestGate_LostReversalIsBookedAgain(t *testing.T) {
	t.Parallel()
	w, _ := guardedWorld(t)
	w.send(request{key: keyK1})
	id := w.dispute(1000)
	w.postWebhooks()
	w.clock.Advance(48 * time.Hour)
	w.send(request{key: keyK2, ownOrder: true})
	w.catchUp()

	restore := w.backUp()
	w.closeDispute(id, true)
	w.postWebhooks()
	losses["failover"](w, restore)

	w.catchUp()
	w.wantProcessorBalance(6000)
}

// mailServer counts the messages that it accepts.
type mailServer struct{ sent atomic.Int64 }

func (m *mailServer) Send(context.Context, push.Notification) (push.Receipt, error) {
	m.sent.Add(1)
	return push.Receipt{}, nil
}

func TestGate_AtMostOnceMailIsNotSentAgain(t *testing.T) {
	t.Parallel()
	for _, backUpAt := range []string{"before the payment", "in flight", "before the credit"} {
		t.Run(backUpAt, func(t *testing.T) {
			t.Parallel()
			eachLoss(t, func(t *testing.T, w *world, _ *bool, lose func(func())) {
				server := &mailServer{}
				w.deps.Push = nil
				w.deps.PushChannels = map[string]notify.Channel{"smtp": {Provider: server, Direct: true, Policy: notify.AtMostOnce}}
				w.system = w.process(w.deps)

				backups := map[string]func(){"before the payment": w.backUp()}
				w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
				w.send(request{key: keyK1})
				backups["in flight"] = w.backUp()
				w.recoverFor(10 * time.Second)
				backups["before the credit"] = w.backUp()
				w.send(request{key: keyK2, ownOrder: true})
				w.deliver()
				lose(backups[backUpAt])

				w.catchUp()
				w.send(request{key: "later", ownOrder: true})
				w.deliver()
				w.wantProcessorBalance(9000)
				if got := server.sent.Load(); got != 3 {
					t.Errorf("got %d messages for 3 payments", got)
				}
			})
		})
	}
}

// forceVoid waits until a lost request can no longer arrive, and voids it as an operator would.
func (w *world) forceVoid(op *payments.Operation, id retrytype.ID) {
	w.t.Helper()
	w.clock.Advance(searchWait)
	void := retryproof.Resolution[string]{State: retrytype.StateVoid, Actor: "olga", Reason: "not sent", Force: true}
	if err := op.Runner.Resolve(w.t.Context(), id, void); err != nil {
		w.t.Fatal(err)
	}
}
