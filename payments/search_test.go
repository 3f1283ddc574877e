package payments_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

// found searches as an operator and returns each result's match type and payment ID.
func (w *world) found(name string) string {
	w.t.Helper()
	got := w.asOperator(request{method: http.MethodGet, path: "/operator/payments?q=" + url.QueryEscape(name)})
	want(w.t, got, http.StatusOK, "")
	var list struct{ Found []struct{ ID, By string } }
	if err := json.Unmarshal([]byte(got.body), &list); err != nil {
		w.t.Fatal(err)
	}

	var out []string
	for _, f := range list.Found {
		out = append(out, f.By+" "+f.ID)
	}
	return strings.Join(out, ", ")
}

func TestSearch_ByEveryIdentifier(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "") // charged, but the response is lost
	w.at(1)
	want(t, w.send(request{key: keyK2, token: "t-u2"}), http.StatusCreated, "")
	refund := w.send(
		request{
			path:  "/payments/" + string(idOf("u2", keyK2)) + "/refunds",
			token: "t-u2",
			key:   keyRa,
			body:  `{"amount":1000}`,
		},
	)
	want(t, refund, http.StatusCreated, "")
	refundID := strings.Split(refund.body, `"`)[3]
	one, two := string(idOf("u1", keyK1)), string(idOf("u2", keyK2))
	other := core.NewInstallationID("another installation, where u1 has paid with the same key")
	theirs, err := w.psp.Direct.Charge(
		t.Context(),
		psp.ChargeRequest{Key: "theirs", Reference: other.Name(one), Amount: 3000, Currency: "USD", Method: "pm_1"},
	)
	if err != nil {
		t.Fatal(err)
	}

	for name, want := range map[string]string{
		other.Name(one): "", theirs.ID: "", one: "payment " + one, idOne.Name(one + ":charge"): "payment " + one, two + ":SUCCEEDED": "payment " + two, refundID: "refund " + two,
		"42": "order " + two + ", order " + one, "m1/42": "order " + two + ", order " + one, "m2/42": "", " u1 ": "buyer " + one, "u2": "buyer " + two,
		keyK1: "key " + one, w.core.Charges()[0].Intent: "charge " + one, "pay_missing": "", "missing": "", "\x00": "",
	} {
		if got := w.found(name); got != want {
			t.Errorf("%q: got %q, want %q", name, got, want)
		}
	}

	for _, q := range []string{"", "?q=", "?q=" + strings.Repeat("x", 601)} {
		want(t, w.asOperator(request{method: http.MethodGet, path: "/operator/payments" + q}),
			http.StatusBadRequest, retryproof.CodeInvalid)
	}

	w.fault(pspemulator.Fault{Operation: pspemulator.OperationRetrieve, Do: pspemulator.LoseReply})
	want(t, w.asOperator(request{method: http.MethodGet, path: "/operator/payments?q=missing"}),
		http.StatusServiceUnavailable, retryproof.CodeUnavailable)
}

func TestSearch_ReturnsBuyersNewestPayments(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	for i := range 60 {
		want(t, w.send(request{key: fmt.Sprint("tap-", i), body: strings.Replace(order(100), "42", fmt.Sprint("o", i), 1)}),
			http.StatusCreated, "")
		w.clock.Advance(time.Hour)
	}

	got := strings.Split(w.found("u1"), ", ")
	if len(got) != 50 || got[0] != "buyer "+string(idOf("u1", "tap-59")) ||
		got[49] != "buyer "+string(idOf("u1", "tap-10")) {
		t.Errorf("got %d, from %s to %s, want the last 50, the newest first", len(got), got[0], got[len(got)-1])
	}
}

func TestRecheck_SchedulesImmediateRecovery(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply, Count: 2})
	w.fault(pspemulator.Fault{Operation: pspemulator.OperationSearch, Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	w.at(1)
	w.resolve(0) // this response is lost too, so recovery backs off
	w.at(1.5)
	w.resolve(0)
	want(t, w.asOperator(request{path: operatorPath() + "/recheck"}), http.StatusOK, "")
	w.resolve(1)
	w.wantState(keyK1, retryproof.StateSucceeded)
	p := w.operatorView()
	if e := p.Evidence[0]; e.Kind != "action" || e.By != "operator alice" {
		t.Errorf("got %+v, want the operator's action", p.Evidence)
	}

	want(t, w.asOperator(request{path: operatorPath() + "/recheck"}), http.StatusConflict, retryproof.CodeStateChanged)
	want(t, w.asOperator(request{path: "/operator/payments/pay_x/recheck"}), http.StatusNotFound, retryproof.CodeNotFound)
	want(t, w.asOperator(request{path: operatorPath() + "/refunds/ref_x/recheck"}), http.StatusNotFound,
		retryproof.CodeNotFound)
	want(t, w.send(request{path: operatorPath() + "/recheck"}), http.StatusUnauthorized, retryproof.CodeUnauthorized)
}

func TestConflict_ListedUntilDismissed(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.at(1)
	want(t, w.send(request{key: keyK2}), http.StatusCreated, "")
	w.deliver()
	got := w.deadLetterList().DeadLetters
	if len(got) != 1 || got[0].Hop != "conflict" || got[0].ID != string(idOf("u1", keyK2)) ||
		!strings.Contains(got[0].Reason, string(idOf("u1", keyK1))) {
		t.Fatalf("got %+v, want the order that was paid twice", got)
	}

	want(t, w.redrive("conflict", got[0].ID), http.StatusOK, "")
	want(t, w.redrive("conflict", got[0].ID), http.StatusNotFound, retryproof.CodeNotFound)
	w.deliver()
	if got := w.deadLetterList().DeadLetters; len(got) != 0 {
		t.Errorf("got %+v, want nothing", got)
	}

	shown := w.asOperator(request{method: http.MethodGet, path: "/operator/payments/" + string(idOf("u1", keyK2))})
	if !strings.Contains(shown.body, `"kind":"action"`) || !strings.Contains(shown.body, "operator alice") {
		t.Errorf("got %s, want the operator in the evidence", shown.body)
	}
}

func TestStatus_ReportsBacklogAndDelay(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	status := func() (out struct {
		Operator string
		Outbox   struct {
			Waiting, DeadLetters int
			OldestSeconds        float64 `json:"oldest_seconds"`
		}
		Queue *struct {
			DelaySeconds float64 `json:"delay_seconds"`
		}
	}) {
		got := w.asOperator(request{method: http.MethodGet, path: "/operator/status"})
		want(t, got, http.StatusOK, "")
		if err := json.Unmarshal([]byte(got.body), &out); err != nil {
			t.Fatal(err)
		}
		return out
	}

	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.at(7)
	if got := status(); got.Operator != "alice" || got.Outbox.Waiting != 1 || got.Outbox.OldestSeconds != 7 ||
		got.Queue != nil {
		t.Errorf("got %+v, want one event, 7 s old", got)
	}
	if _, err := w.system.RelayOnce(t.Context(), 0); err != nil {
		t.Fatal(err)
	}

	w.at(9)
	w.deliver()
	if got := status(); got.Outbox.Waiting != 0 || got.Outbox.OldestSeconds != 0 || got.Queue == nil ||
		got.Queue.DelaySeconds != 2 {
		t.Errorf("got %+v, want an empty outbox and a delay of 2 s", got)
	}

	want(t, w.get("/operator/status"), http.StatusUnauthorized, retryproof.CodeUnauthorized)
}
