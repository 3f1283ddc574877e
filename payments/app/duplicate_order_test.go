package app_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

// withoutOrderGuard lets an order be paid twice, which otherwise takes a restore or a reversed refund.
func withoutOrderGuard(w *world) {
	w.deps.SkipOrderGuard = func(retrytype.ID) bool { return true }
}

func TestDuplicateOrder_EightKeysChargeOnce(t *testing.T) {
	t.Parallel()
	w := paid(t)
	for i := range 7 {
		got := w.send(request{key: fmt.Sprint("tab-", i)})
		want(t, got, 409, retrytype.CodeStateChanged)
		if !strings.Contains(got.body, string(idOf("u1", keyK1))) || strings.Contains(got.body, "/cancel") {
			t.Errorf("got %s, want the ID of the paid payment, which cannot be canceled", got.body)
		}
	}
	w.wantCalls(1)

	want(t, w.send(request{key: keyK1}), 201, "")
	want(t, w.send(request{key: keyK1, token: "t-u2"}), 201, "") // each buyer has separate orders
	w.wantCharges(2)
}

func TestDuplicateOrder_BuyerCancelsAsTheRejectionSays(t *testing.T) {
	t.Parallel()
	for name, block := range map[string]func(w *world) response{
		"3-D Secure": func(w *world) response {
			return w.send(request{key: keyK1, body: strings.Replace(order(3000), "pm_1", challengeCard, 1)})
		},
		"unknown": func(w *world) response {
			w.fault(pspemulator.Fault{Do: pspemulator.LoseRequest})
			return w.send(request{key: keyK1})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			want(t, block(w), 202, "")
			got := w.send(request{key: keyK2})
			want(t, got, 409, retrytype.CodeStateChanged)

			advice := regexp.MustCompile(`POST (/payments/\w+/cancel)`).FindStringSubmatch(got.body)
			if advice == nil {
				t.Fatalf("got %s, want the request that cancels the payment", got.body)
			}
			w.send(request{path: advice[1]})
			w.recoverFor(time.Minute)
			want(t, w.send(request{path: advice[1]}), 200, "")

			want(t, w.send(request{key: keyK2}), 201, "") // the rejection has not used up its key
			w.wantProcessorBalance(3000)
		})
	}
}

func TestDuplicateOrder_AllowedAfterDeclineOrRefund(t *testing.T) {
	t.Parallel()
	for name, first := range map[string]func(w *world){
		"declined": func(w *world) {
			want(w.t, w.send(request{key: keyK1, body: strings.Replace(order(3000), "pm_1", "pm_declined", 1)}), 402, "")
		},
		"not accepted": func(w *world) {
			w.fault(pspemulator.Fault{Do: pspemulator.RateLimited})
			want(w.t, w.send(request{key: keyK1}), 503, retrytype.CodeUnavailable)
		},
		"refunded": func(w *world) {
			want(w.t, w.send(request{key: keyK1}), 201, "")
			want(w.t, w.refund(keyRa, 2999), 201, "")
			want(w.t, w.send(request{key: keyK2}), 409, retrytype.CodeStateChanged)
			want(w.t, w.refund(keyRb, 1), 201, "")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			first(w)
			want(t, w.send(request{key: keyK2}), 201, "")
			want(t, w.send(request{key: "a-third"}), 409, retrytype.CodeStateChanged)
			w.deliver()
			w.wantMetric("retryproof_duplicate_orders_total ", 0)
		})
	}
}

func TestDuplicateOrder_RejectedWhileACrashedPaymentMayBeCharged(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	first, die := w.crashable()
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		_, _ = next(ctx, r)
		die()
		return psp.Charge{}, nil
	})
	dies(w, func() { sendTo(t, first, request{key: keyK1}) })
	w.psp.set(nil)

	second := w.process(w.deps)
	want(t, sendTo(t, second, request{key: keyK2}), 409, retrytype.CodeStateChanged)
	w.clock.Advance(7 * time.Second)
	want(t, sendTo(t, second, request{key: keyK1}), 201, "")
	w.wantCharges(1)
}

func TestDuplicateOrder_FlaggedWhileAnyPaymentIsLive(t *testing.T) {
	t.Parallel()
	for _, refunded := range []string{keyK1, keyK2} {
		w := newWorld(t, withoutOrderGuard)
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
