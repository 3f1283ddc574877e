package app_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/webhook"
)

// shopEndpoint is the webhook endpoint of m1.
type shopEndpoint struct {
	status int

	mu         sync.Mutex // one step sends several webhooks concurrently
	got        []string   // the acknowledged events
	duplicates int
}

func (e *shopEndpoint) install(w *world) {
	w.deps.WebhookTransport = e
	w.deps.Webhook = func(merchant string) (webhook.Endpoint, bool) {
		secret := "whsec_" + strings.Repeat("c2Vj", 8)
		return webhook.Endpoint{URL: "https://shop.example", Secrets: []string{secret}}, merchant == "m1"
	}
}

func (e *shopEndpoint) RoundTrip(r *http.Request) (*http.Response, error) {
	var event struct {
		Type string
		Data map[string]any
	}
	err := json.NewDecoder(r.Body).Decode(&event)

	e.mu.Lock()
	defer e.mu.Unlock()
	if event.Data["duplicate_of"] != nil {
		e.duplicates++
	}
	if e.status == http.StatusOK {
		e.got = append(e.got, fmt.Sprintf("%s %v %v %v", event.Type, event.Data["order_id"], event.Data["buyer"], event.Data["amount"]))
	}
	return &http.Response{StatusCode: e.status, Body: http.NoBody}, err
}

func (w *world) sendShopWebhooks() {
	w.t.Helper()
	for {
		n, err := w.system.WebhooksOnce(w.t.Context())
		if err != nil {
			w.t.Fatal(err)
		}
		if n == 0 {
			return
		}
	}
}

func TestShopWebhooks_ReportEachOutcomeOnceWithoutTheBroker(t *testing.T) {
	t.Parallel()
	shop := &shopEndpoint{status: http.StatusOK}
	w := newWorld(t, shop.install)

	for range 2 { // the second round is retries
		w.send(sale("a", "7", "pm_declined"))
		w.send(sale("b", "7", "pm_1"))
		w.send(request{path: salePath("b") + "/refunds", token: "t-m1", key: "r", body: `{"amount":500}`})
		w.send(request{key: keyK1})
		w.sendShopWebhooks()
	}

	other := sale("c", "9", "pm_1")
	other.token = "t-m2" // it has no endpoint
	w.send(other)

	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(sale("d", "8", "pm_1")), 202, "")
	w.clock.Advance(time.Minute)
	w.resolve(1)
	w.sendShopWebhooks()

	slices.Sort(shop.got)
	events := []string{
		"payment.failed 7 ann 3000", "payment.refunded 7 ann 500", "payment.succeeded 42 <nil> 3000",
		"payment.succeeded 7 ann 3000", "payment.succeeded 8 ann 3000",
	}
	if !slices.Equal(shop.got, events) {
		t.Errorf("got %q, want %q", shop.got, events)
	}
}

func TestShopWebhooks_OperatorSendsFailedOneAgain(t *testing.T) {
	t.Parallel()
	shop := &shopEndpoint{status: http.StatusGone}
	w := newWorld(t, shop.install, withOperators)
	w.send(sale("a", "7", "pm_1"))
	w.sendShopWebhooks()

	failed, err := admin.New(w.system.Client()).Work(t.Context(), "failed", admin.Filter{})
	if len(failed.Items) != 1 {
		t.Fatalf("got %+v, %v, want the webhook", failed, err)
	}

	shop.status = http.StatusOK
	wantAction(t, w.act(admin.CallAgain, string(failed.Items[0].ID)), admin.Done)
	w.sendShopWebhooks()
	if len(shop.got) != 1 {
		t.Errorf("got %q, want the event", shop.got)
	}
}

func TestShopWebhooks_MarkASecondPaymentOfAnOrder(t *testing.T) {
	t.Parallel()
	shop := &shopEndpoint{status: http.StatusOK}
	w := newWorld(t, shop.install, withoutOrderGuard)
	w.send(request{key: keyK1})
	w.send(request{key: keyK2})

	w.sendShopWebhooks()
	if len(shop.got) != 2 || shop.duplicates != 1 {
		t.Errorf("got %q with %d duplicates, want one of two", shop.got, shop.duplicates)
	}
}
