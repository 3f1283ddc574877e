package app_test

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/webhook"
)

// These tests cover rare orders of events, and records that were edited at the processor.

// deletedCustomers is a processor whose customers belong to m1, and are deleted just before the charge.
type deletedCustomers struct{ *processor }

func (deletedCustomers) CustomerOwner(context.Context, string) (string, error) { return "m1", nil }

func TestCancel_FreesTheOrderOfALostInvalidRequest(t *testing.T) {
	t.Parallel()
	for name, bad := range map[string]request{
		"method":   sale("a", "42", "pm_card_nonesuch"),
		"customer": sale("a", "42", "pm_1", `"customer":"nonesuch"`),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, func(w *world) { w.deps.PSP = deletedCustomers{w.psp} })
			w.fault(pspemulator.Fault{Do: pspemulator.LoseRequest})
			want(t, w.send(bad), http.StatusAccepted, "")
			want(t, w.send(cancelSale("a")), http.StatusAccepted, "")

			w.recoverFor(26 * time.Hour)
			w.wantOrderFree()
		})
	}
}

func TestCancel_DuringARejectedCallKeepsTheKey(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.fault(pspemulator.Fault{Do: pspemulator.RateLimited})
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		want(t, w.send(cancelSale("a")), http.StatusAccepted, "")
		return next(ctx, r)
	})
	want(t, w.send(sale("a", "42", "pm_1")), http.StatusAccepted, "")
	w.psp.set(nil)

	w.recoverFor(time.Minute)
	wantFields(t, w.send(sale("a", "42", "pm_1")), http.StatusPaymentRequired, map[string]any{"decline_code": "canceled"})
	w.wantCharges(0)
}

// editedEvent returns a new event made from the pending one of the given type.
func (w *world) editedEvent(from, to string, edit func(object map[string]any)) []byte {
	w.t.Helper()
	for _, payload := range w.webhooks() {
		var event map[string]any
		if err := json.Unmarshal(payload, &event); err != nil {
			w.t.Fatal(err)
		}
		if event["type"] == from {
			event["id"], event["type"] = "evt_edited", to
			edit(event["data"].(map[string]any)["object"].(map[string]any))
			edited, _ := json.Marshal(event)
			return edited
		}
	}
	w.t.Fatalf("no %s event", from)
	return nil
}

func TestAdjustments_OwnRefundWithoutMetadataIsNotBookedAgain(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.send(sale("a", "42", "pm_1"))
	want(t, w.send(request{path: salePath("a") + "/refunds", token: "t-m1", key: "r", body: `{"amount":1500}`}), 201, "")

	w.post(w.editedEvent("refund.created", "refund.updated", func(refund map[string]any) {
		refund["metadata"].(map[string]any)["refund_id"] = "RMA-1001"
	}))
	w.wantProcessorBalance(1500)
	w.wantOrderTaken()
}

func TestProcessorError_InAWebhookIsNotADecline(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(sale("a", "42", "pm_declined")), http.StatusAccepted, "")

	const failed = "payment_intent.payment_failed"
	w.post(w.editedEvent(failed, failed, func(intent map[string]any) {
		intent["last_payment_error"] = map[string]any{"type": "api_error", "message": "An unknown error occurred"}
	}))
	if got := w.send(sale("a", "42", "pm_declined")); got.status != http.StatusFailedDependency ||
		w.log.lines("level=ERROR") == 0 {
		t.Errorf("got %d %s and %d logged errors", got.status, got.body, w.log.lines("level=ERROR"))
	}
}

func TestLimits_CountDeclinesAfterAChallenge(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for i := range 60 {
		key := fmt.Sprint("k", i)
		got := w.send(sale(key, "42", "pm_card_threeDSecureRequiredChargeDeclined"))
		if got.status == http.StatusTooManyRequests {
			return
		}
		var body struct {
			Secret string `json:"client_secret"`
		}
		_ = json.Unmarshal([]byte(got.body), &body)
		w.endChallenge(body.Secret, true)
		wantFields(t, w.send(request{path: "/payments/resolve", token: "t-m1", key: key}), http.StatusOK,
			map[string]any{"decline_code": "generic_decline"})
	}
	t.Error("60 declines of one buyer got no 429")
}

func TestList_CursorDoesNotNameTheBuyer(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.tokens.set("t-ann", "ann@example.com")
	w.send(request{token: "t-ann", key: keyK1})
	w.at(1)
	w.send(request{token: "t-u2", key: keyK2})

	var page struct {
		Cursor string `json:"next_cursor"`
	}
	got := w.send(request{method: http.MethodGet, path: "/payments?limit=1", token: "t-m1"})
	_ = json.Unmarshal([]byte(got.body), &page)
	if text, _ := base64.RawURLEncoding.DecodeString(page.Cursor); len(text) == 0 || strings.Contains(string(text), "ann@") {
		t.Errorf("the cursor is %s", text)
	}
}

func TestShopWebhooks_AreNotThrottledByAnotherShopsBacklog(t *testing.T) {
	t.Parallel()
	for _, backlog := range []int{0, 63} {
		w := newWorld(t, (&shopEndpoint{}).install, func(w *world) {
			endpoint, _ := w.deps.Webhook("m1")
			w.deps.Webhook = func(merchant string) (webhook.Endpoint, bool) {
				return webhook.Endpoint{URL: "https://" + merchant, Secrets: endpoint.Secrets}, true
			}
			w.deps.WebhookTransport = failingShop{}
		})
		for i := range backlog {
			w.send(sale(fmt.Sprint("a", i), fmt.Sprint(i), "pm_1"))
			w.sendShopWebhooks()
		}
		for i := range 8 {
			r := sale(fmt.Sprint("b", i), fmt.Sprint(i), "pm_1")
			r.token = "t-m2"
			want(t, w.send(r), http.StatusCreated, "")
		}

		// One tenant does not get all eight workers. No time passes between the steps.
		first, firstErr := w.system.WebhooksOnce(t.Context())
		second, secondErr := w.system.WebhooksOnce(t.Context())
		if n, err := first+second, errors.Join(firstErr, secondErr); n != 8 || err != nil {
			t.Errorf("with %d webhooks waiting for m1, two steps delivered %d of m2's 8 (%v)", backlog, n, err)
		}
	}
}

type failingShop struct{}

func (failingShop) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Host == "m2" {
		return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
	}
	return &http.Response{StatusCode: http.StatusServiceUnavailable, Body: http.NoBody}, nil
}
