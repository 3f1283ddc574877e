package app_test

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/queue"
)

// forge sends the broker a success of K1's payment, with some fields changed.
func (w *world) forge(changes map[string]any) {
	w.t.Helper()
	event := map[string]any{
		"payment_id": idOf("u1", keyK1), "caller": "u1", "order_id": "42",
		"merchant_id": "m1", "amount": 3000, "currency": "USD", "at": start,
	}
	maps.Copy(event, changes)

	subject, eventType := event["payment_id"], payments.EventSucceeded
	if refund, ok := event["refund_id"]; ok {
		subject, eventType = refund, payments.EventRefunded
	}
	body, _ := json.Marshal(event)
	id := idOne.Name(fmt.Sprintf("%s:SUCCEEDED", subject))
	message := queue.Message{ID: id, Group: "m1", Type: eventType, Body: body}
	if err := w.queue.Send(w.t.Context(), message); err != nil {
		w.t.Fatal(err)
	}
}

// consumeFor runs the consumer for d, and checks the credits and debits and the dead letters.
func (w *world) consumeFor(d time.Duration, wantPostings, wantDead int64) {
	w.t.Helper()
	for range d / (20 * time.Second) {
		_, _ = w.system.WorkOnce(w.t.Context())
		w.clock.Advance(20 * time.Second)
	}
	if a := w.audit(); a.Credits+a.Debits != wantPostings || a.InboxDeadLetters != wantDead {
		w.t.Fatalf("got %d postings and %d dead letters, want %d and %d",
			a.Credits+a.Debits, a.InboxDeadLetters, wantPostings, wantDead)
	}
}

func TestMessage_ContradictionMovesNoMoney(t *testing.T) {
	t.Parallel()
	for field, value := range map[string]any{
		"amount": 99_999_999, "currency": "EUR", "merchant_id": "m2", "caller": "u2", "order_id": "43",
		"at": start.AddDate(1, 0, 0), "duplicate_of": idOf("u2", keyK2),
	} {
		t.Run(field, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, withOperators)
			want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
			want(t, w.send(request{key: keyK2, token: "t-u2", amount: 500}), http.StatusCreated, "")

			w.forge(map[string]any{field: value})
			w.consumeFor(time.Minute, 0, 1)
			wantAction(t, w.act(admin.Redrive, w.deadLetters()[0].ID), admin.Failed)
			w.wantConflicts(0)

			w.clock.Advance(10 * time.Minute) // the broker no longer drops the real event as a duplicate
			w.deliver()
			w.wantBalance(15_500)
		})
	}
}

// A merchant's messages are handled in order, so a read for each would limit them to one per round trip.
func TestMessage_BatchIsVerifiedWithOneRead(t *testing.T) {
	t.Parallel()
	var reads atomic.Int64
	w := newWorld(t, func(w *world) {
		w.deps.DB = faultyDB{DB: w.store, before: func(op string) error {
			if op == "read "+payments.PaymentsTable.Name {
				reads.Add(1)
			}
			return nil
		}}
	})
	const count = 60
	w.payOrders(count)

	reads.Store(0)
	w.credit()
	if got := reads.Load(); got > count/4 {
		t.Errorf("got %d reads for %d messages, want one for each batch", got, count)
	}
	w.wantBalance(12_000 + count*100)
}

func TestMessage_ContradictionIsFoundInABatch(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	want(t, w.send(payWith("pm_declined")), http.StatusPaymentRequired, "")
	w.payOrders(20)
	w.drain(func(ctx context.Context) (int, error) { return w.system.RelayOnce(ctx, 0) })

	w.forge(nil)
	w.consumeFor(5*time.Minute, 20, 1)
}

// payOrders pays n different orders, of 100 each.
func (w *world) payOrders(n int) {
	w.t.Helper()
	for i := range n {
		key := fmt.Sprintf("0192f0c4-5b7e-7c1a-9d3e-%012d", i)
		body := strings.Replace(order(100), "42", key, 1)
		want(w.t, w.send(request{key: key, body: body}), http.StatusCreated, "")
	}
}

func TestMessage_RefundMustMatchItsRow(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	want(t, w.refund(keyRa, 1000), http.StatusCreated, "")
	w.forge(map[string]any{"refund_id": w.shownRefunds().Refunds[0].ID})
	w.consumeFor(time.Minute, 0, 1)
}

func TestMessage_DeclinedPaymentIsNotCredited(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	want(t, w.send(payWith("pm_declined")), http.StatusPaymentRequired, "")
	w.forge(nil)
	w.consumeFor(time.Minute, 0, 1)
}

func TestMessage_WaitsForItsPayment(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.forge(nil)
	w.consumeFor(time.Minute, 0, 0)

	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	w.consumeFor(time.Minute, 0, 0)

	w.recoverFor(time.Minute)
	w.consumeFor(2*time.Minute, 1, 0)
}

func TestMessage_InventedPaymentBecomesADeadLetter(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.forge(nil)
	w.consumeFor(20*time.Minute, 0, 1)
}

func TestMessage_OutlastsTheCheckAfterARestore(t *testing.T) {
	t.Parallel()
	eachLoss(t, func(t *testing.T, w *world, down *bool, lose func(func())) {
		restore := w.backUp()
		want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
		if _, err := w.system.RelayOnce(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		lose(restore)
		*down = true
		w.consumeFor(time.Hour, 0, 0)

		*down = false
		w.awaitCheck()
		w.consumeFor(3*time.Minute, 1, 0)
	})
}

// An operator who followed that conflict would refund the order's only charge.
func TestMessage_DeclinedPaymentMakesNoDuplicate(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	declined := payWith("pm_declined")
	declined.key = keyK2
	want(t, w.send(declined), http.StatusPaymentRequired, "")
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")

	w.forge(map[string]any{"duplicate_of": idOf("u1", keyK2)})
	w.consumeFor(time.Minute, 1, 0)
	w.wantConflicts(0)
}
