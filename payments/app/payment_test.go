package app_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments/httpapi"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/retrytype"
)

func TestPayment_OneChargeCreditAndNotification(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	first := w.send(request{key: keyK1})
	want(t, first, http.StatusCreated, "")
	id := idOf("u1", keyK1)
	wantBody := fmt.Sprintf(
		`{"id":%q,"state":"SUCCEEDED","amount":3000,"currency":"USD","order_id":"42","merchant_id":"m1","payment_method":"pm_1"}`+"\n",
		id,
	)
	if first.body != wantBody {
		t.Errorf("got %s, want %s", first.body, wantBody)
	}
	if got, want := first.header.Get("Location"), "/payments/"+string(id); got != want {
		t.Errorf("Location: got %q, want %q", got, want)
	}
	if got := first.header.Get(idempotency.HeaderReplayed); got != "" {
		t.Errorf("%s on a first response: got %q, want none", idempotency.HeaderReplayed, got)
	}

	w.wantOutbox(1)
	w.wantBalance(12_000)
	w.deliver()
	w.wantBalance(15_000)
	w.wantOutbox(0)
	for range 3 {
		wantSame(t, w.send(request{key: keyK1}), first)
		w.deliver()
	}

	w.wantCalls(1)
	w.wantCharges(1)
	w.wantBalance(15_000)
	w.wantScreen(1, 1)
	if got, want := w.phones.Screen("u1")[0].Body, "USD 30.00 for order 42"; got != want {
		t.Errorf("notification: got %q, want %q", got, want)
	}

	a := w.audit()
	if a.ByState[retrytype.StateSucceeded] != 1 || a.Credits != 1 || a.CreditSum != 3000 || a.SucceededSum != 3000 ||
		a.NotificationsSent != 1 || a.NotificationsPending != 0 || a.WrongBalance != 0 {
		t.Errorf("the audit does not balance: %+v", a)
	}
}

func TestPayment_KeyIsScopedToBuyerAndOrder(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	first := w.send(request{key: keyK1})
	want(t, first, http.StatusCreated, "")
	want(t, w.send(request{key: keyK1, amount: 3500}), http.StatusUnprocessableEntity, retrytype.CodeKeyReused)
	w.wantCalls(1)
	other := w.send(request{key: keyK1, token: "t-u2", amount: 3500})
	want(t, other, http.StatusCreated, "")
	if other.header.Get("Location") == first.header.Get("Location") {
		t.Error("two buyers with one key share a payment")
	}

	wantSame(t, w.send(request{key: keyK1}), first)
	w.wantCharges(2)
}

func TestPayment_ConcurrentDuplicatesChargeOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	responses := make([]response, 50)
	var copies sync.WaitGroup
	for i := range responses {
		copies.Go(func() { responses[i] = w.send(request{key: keyK1}) })
	}

	copies.Wait()
	fresh := 0
	for _, a := range responses {
		switch {
		case a.status == http.StatusCreated && a.header.Get(idempotency.HeaderReplayed) == "":
			fresh++
		case a.status == http.StatusConflict && a.code == retrytype.CodeInProgress:
			if a.header.Get("Retry-After") == "" {
				t.Error("409 without Retry-After")
			}
		case a.status != http.StatusCreated:
			t.Errorf("got %d %s, want 201 or 409", a.status, a.body)
		}
	}
	if fresh != 1 {
		t.Errorf("first responses: got %d, want 1", fresh)
	}

	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.deliver()
	w.wantCalls(1)
	w.wantCharges(1)
	w.wantBalance(15_000)
	w.wantScreen(1, 1)
}

// hopsOf reads a payment's hop table.
func hopsOf(t *testing.T, w *world, key string) map[string]httpapi.Hop {
	t.Helper()
	got := w.get("/payments/" + string(idOf("u1", key)) + "/hops")
	want(t, got, http.StatusOK, "")
	var table struct {
		PaymentID retrytype.ID `json:"payment_id"`
		State     string
		Hops      []httpapi.Hop
	}
	if err := json.Unmarshal([]byte(got.body), &table); err != nil {
		t.Fatal(err)
	}
	if table.PaymentID != idOf("u1", key) {
		t.Errorf("payment_id: got %s, want %s", table.PaymentID, idOf("u1", key))
	}

	byName := map[string]httpapi.Hop{"": {State: table.State}}
	for _, h := range table.Hops {
		byName[h.Hop] = h
		if h.ID == "" || h.Guard == "" || h.Retention == "" {
			t.Errorf("hop %q lacks its id, guard or retention: %+v", h.Hop, h)
		}
	}
	return byName
}

func TestHops_CountsEachHop(t *testing.T) {
	t.Parallel()
	for _, queryPSP := range []bool{false, true} {
		t.Run(fmt.Sprintf("HopsQueryPSP=%v", queryPSP), func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, func(w *world) { w.config.API.HopsQueryPSP = queryPSP })
			want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
			want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
			want(t, w.send(request{key: keyK1, amount: 3500}), http.StatusUnprocessableEntity, retrytype.CodeKeyReused)
			w.deliver()
			for range 2 {
				for _, payload := range w.webhooks() {
					wantWebhook(t, w.post(payload), "late")
					wantWebhook(t, w.post(payload), "duplicate")
				}
			}
			if err := w.flushHops(); err != nil {
				t.Fatal(err)
			}
			hops := hopsOf(t, w, keyK1)
			id := idOf("u1", keyK1)
			for _, c := range []struct {
				hop, what string
				want      int64
			}{
				{"payment API", "first requests", 1},
				{"payment API", "retries served", 1},
				{"payment API", "mismatches rejected", 1},
				{"card processor", "calls", 1},
				{"card processor", "charges", 1},
				{"webhook", "duplicate", 1},
				{"outbox relay", "sends", 1},
				{"queue", "deliveries", 1},
				{"worker", "credits", 1},
				{"push provider", "sends", 1},
			} {
				if got := hops[c.hop].Counts[c.what]; got != c.want {
					t.Errorf("%s, %s: got %d, want %d", c.hop, c.what, got, c.want)
				}
			}
			for hop, want := range map[string]string{"phone": keyK1, "card processor": w.core.Charges()[0].Key, "outbox relay": id.Sub("SUCCEEDED"), "queue": idOne.Name(id.Sub("SUCCEEDED")), "push provider": idOne.Name(string(id))} {
				if got := hops[hop].ID; got != want {
					t.Errorf("%s: id %q, want %q", hop, got, want)
				}
			}
			if got, want := hops["queue"].Retention, "5 min"; got != want {
				t.Errorf("the queue's retention: got %q, want %q", got, want)
			}
			if len(hops) != 11 || hops["ledger"].State != "SUCCEEDED" || hops["push provider"].State != "SENT" ||
				hops[""].State != "SUCCEEDED" {
				t.Errorf("states: got %+v", hops)
			}
		})
	}
}

func TestPayment_VisibleOnlyToItsBuyer(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.config.API.Merchants = []string{"m1"} })
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	path := "/payments/" + string(idOf("u1", keyK1))
	got := w.get(path)
	want(t, got, http.StatusOK, "")
	if !strings.Contains(got.body, `"state":"SUCCEEDED"`) || got.header.Get("Cache-Control") != "no-store" {
		t.Errorf("got %s %v", got.body, got.header)
	}

	resolve := request{path: "/payments/resolve", key: keyK1, body: "{}"}
	want(t, w.send(resolve), http.StatusOK, "")
	resolve.key = ""
	want(t, w.send(resolve), http.StatusBadRequest, retrytype.CodeKeyMissing)
	for _, p := range []string{path, path + "/hops"} {
		want(t, w.send(request{method: http.MethodGet, path: p, token: "t-u2"}), http.StatusNotFound,
			retrytype.CodeNotFound)
		want(t, w.send(request{method: http.MethodGet, path: p, token: "invalid"}), http.StatusUnauthorized,
			retrytype.CodeUnauthorized)
	}

	want(t, w.get("/payments/pay_nothing"), http.StatusNotFound, retrytype.CodeNotFound)
	other := w.send(request{path: "/payments/resolve", key: keyK1, token: "t-u2", body: "{}"}) // a separate scope
	want(t, other, http.StatusOK, "")
	if !strings.Contains(other.body, `"state":"VOID"`) || strings.Contains(other.body, string(idOf("u1", keyK1))) {
		t.Errorf("another caller with the same key: got %s, want a separate VOID", other.body)
	}

	want(t, w.send(request{path: "/payments/resolve", key: keyK1, token: "invalid", body: "{}"}),
		http.StatusUnauthorized, retrytype.CodeUnauthorized)
}

func TestBalance_ValidatesMerchantAndCurrency(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.config.API.Merchants = []string{"m1"} })
	for _, c := range []struct {
		path   string
		status int
		code   retrytype.Code
		body   string
	}{
		{"/merchants/m1/balance", 200, "", `"balance":12000`},
		{"/merchants/m1/balance?currency=EUR", 200, "", `"balance":0`},
		{"/merchants/m1/balance?currency=usd", 400, retrytype.CodeInvalid, ""},
		{"/merchants/m9/balance", 404, retrytype.CodeNotFound, ""},
		{"/healthz", 200, "", "ok"}, {"/readyz", 200, "", "ready"},
	} {
		got := w.getAsOperator(c.path)
		want(t, got, c.status, c.code)
		if !strings.Contains(got.body, c.body) {
			t.Errorf("%s: got %s, want %s in it", c.path, got.body, c.body)
		}
	}

	want(t, w.send(request{method: http.MethodGet, path: "/merchants/m1/balance", token: "invalid"}),
		http.StatusUnauthorized, retrytype.CodeUnauthorized)
	want(t, w.send(request{key: keyK2, body: strings.Replace(order(3000), "m1", "m9", 1)}),
		http.StatusBadRequest, retrytype.CodeInvalid)
}

func TestOpenMerchant_IsIdempotent(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for range 3 {
		if err := w.system.OpenMerchant(t.Context(), "m1", "USD", 12_000); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.system.OpenMerchant(t.Context(), "m1", "USD", 0); err != nil {
		t.Fatal(err)
	}

	w.wantBalance(12_000)
}

func TestHops_DescribesQueueFeatures(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) {
		var err error
		if w.queue, err = queuememory.New(
			w.clock,
			queuememory.Config{Features: &queue.Features{Visibility: time.Minute}},
		); err != nil {
			t.Fatal(err)
		}
		w.deps.Queue = w.queue
	})
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.deliver()
	if got := hopsOf(t, w, keyK1)["queue"]; got.Retention != "none" || !strings.Contains(got.Guard, "inbox") {
		t.Errorf("got %+v, want no retention and the inbox as the guard", got)
	}
}

// A buyer who tries another card with the key of a declined payment needs to see the decline.
func TestKeyReuse_ReportsFirstOutcome(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	withCard := func(key, card string) response {
		return w.send(request{key: key, body: strings.Replace(order(3000), `"pm_1"`, `"`+card+`"`, 1), ownOrder: true})
	}

	reused := func(got response, state string, words ...string) {
		t.Helper()
		want(t, got, http.StatusUnprocessableEntity, retrytype.CodeKeyReused)
		var p idempotency.Problem
		if err := json.Unmarshal([]byte(got.body), &p); err != nil || string(p.FirstState) != state || p.Operation == "" {
			t.Errorf("got %+v, %v, want the state %q", p, err, state)
		}
		for _, one := range words {
			if !strings.Contains(p.Detail, one) {
				t.Errorf("got %q, want %q in it", p.Detail, one)
			}
		}
	}

	want(t, withCard(keyK1, "pm_insufficient_funds"), http.StatusPaymentRequired, "")
	reused(withCard(keyK1, "pm_2"), "FAILED", "insufficient_funds")
	want(t, withCard(keyK2, "pm_2"), http.StatusCreated, "")
	reused(withCard(keyK2, "pm_1"), "SUCCEEDED")
	w.fault(pspemulator.Fault{Do: pspemulator.LoseRequest})
	want(t, withCard("key-open", "pm_1"), http.StatusAccepted, "")
	reused(withCard("key-open", "pm_2"), "")
	w.wantCharges(1)

	paidFor := paid(t)
	paidFor.refundFault(pspemulator.Fault{Do: pspemulator.Decline})
	want(t, paidFor.refund(keyRa, 1000), http.StatusPaymentRequired, "")
	reused(paidFor.refund(keyRa, 500), "FAILED")
}
