package app_test

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func withWindow(w *world) { w.deps.Window = memory.New() }

func wantDuplicate(t *testing.T, got response) {
	t.Helper()
	want(t, got, 402, "")
	if !strings.Contains(got.body, `"decline_code":"duplicate_transaction"`) {
		t.Errorf("got %s, want it declined as a duplicate", got.body)
	}
}

func TestDuplicateOrder_DeclinedBeforeCharge(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withWindow)
	first := w.send(request{key: keyK1})
	want(t, first, 201, "")
	second := w.send(request{key: keyK2})
	wantDuplicate(t, second)
	wantSame(t, w.send(request{key: keyK1}), first)
	wantSame(t, w.send(request{key: keyK2}), second)
	w.wantCalls(1)
	want(t, w.send(request{key: "another-buyer", token: "t-u2"}), 201, "")
	w.clock.Advance(10*time.Minute + time.Microsecond)
	want(t, w.send(request{key: "later"}), 201, "")
	w.wantMetric("retryproof_order_window_total result=rejected", 1)
}

func TestDuplicateOrder_AllowedAfterDeclineOrRefund(t *testing.T) {
	t.Parallel()
	for name, first := range map[string]func(w *world){
		"declined": func(w *world) {
			want(t, w.send(request{key: keyK1, body: strings.Replace(order(3000), "pm_1", "pm_declined", 1)}), 402, "")
		},
		"refunded": func(w *world) {
			want(t, w.send(request{key: keyK1}), 201, "")
			want(t, w.refundAll(), 201, "")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, withWindow)
			first(w)
			want(t, w.send(request{key: keyK2}), 201, "")
			wantDuplicate(t, w.send(request{key: "a-third"}))
			w.deliver()
			w.wantMetric("retryproof_duplicate_orders_total ", 0)
		})
	}
}

// noWindow is an unavailable window store.
type noWindow struct{ store.DB }

func (noWindow) Update(context.Context, store.Op) error {
	return store.Unavailable(errors.New("rejected"))
}

func TestDuplicateOrder_FlaggedIfWindowIsDown(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.deps.Window = noWindow{} })
	want(t, w.send(request{key: keyK1}), 201, "")
	want(t, w.send(request{key: keyK2}), 201, "")
	w.wantMetric("retryproof_order_window_total result=failed_open", 2)
	w.deliver()
	w.wantMetric("retryproof_duplicate_orders_total ", 1)
}

// After a takeover the card may already be charged, so the window must not be consulted.
func TestDuplicateOrder_TakeoverIsNeverDeclined(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withWindow)
	first, die := w.crashable()
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		_, _ = next(ctx, r)
		die()
		return psp.Charge{}, nil
	})
	dies(w, func() { sendTo(t, first, request{key: keyK1}) })
	w.psp.set(nil)
	w.deps.Window = memory.New() // the cache was flushed
	second := w.process(w.deps)
	want(t, sendTo(t, second, request{key: keyK2}), 201, "")
	w.clock.Advance(7 * time.Second)
	want(t, sendTo(t, second, request{key: keyK1}), 201, "")
	w.wantState(keyK1, retrytype.StateSucceeded)
	w.wantCharges(2)
}

func TestDuplicateOrder_FlaggedWhileAnyPaymentIsLive(t *testing.T) {
	t.Parallel()
	for _, refunded := range []string{keyK1, keyK2} {
		w := newWorld(t)
		want(t, w.send(request{key: keyK1}), 201, "")
		w.deliver()
		want(t, w.send(request{key: keyK2}), 201, "")
		w.deliver()

		path := "/payments/" + string(idOf("u1", refunded)) + "/refunds"
		want(t, w.send(request{path: path, key: keyAll, body: `{"amount":3000}`}), 201, "")
		want(t, w.send(request{key: "a-third"}), 201, "")
		w.deliver()
		w.wantMetric("retryproof_duplicate_orders_total ", 2)
	}
}

func TestDuplicateOrder_AdviceLeavesOneCharge(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	for _, key := range []string{keyK1, keyK2, "a-third"} {
		want(t, w.send(request{key: key}), 201, "")
	}
	w.deliver()

	// The operator refunds the first payment that each conflict names.
	for _, conflict := range listed[admin.Conflict](w, "conflicts") {
		if !strings.Contains(conflict.Detail, `"42"`) || !strings.Contains(conflict.Detail, "USD 30.00") {
			t.Errorf("got %q, want the order and the amount", conflict.Detail)
		}
		id := regexp.MustCompile(`pay_\w+`).FindString(conflict.Detail)
		refund := request{path: "/payments/" + id + "/refunds", key: "duplicate", body: `{"amount":3000}`}
		want(t, w.asOperator(refund), 201, "")
	}
	w.wantProcessorBalance(3000)
}
