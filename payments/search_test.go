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
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

// found is what an operator's search gives: each payment's id and what the name is to it.
func (w *world) found(name string) string {
	w.t.Helper()
	got := w.asOperator(ask{method: http.MethodGet, path: "/operator/payments?q=" + url.QueryEscape(name)})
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

func TestAnOperatorFindsAPaymentByEachOfItsNames(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(ask{key: keyK1}), http.StatusAccepted, "") // charged, and nobody heard of it
	w.at(1)
	want(t, w.send(ask{key: keyK2, token: "t-u2"}), http.StatusCreated, "")
	refund := w.send(ask{path: "/payments/" + string(idOf("u2", keyK2)) + "/refunds", token: "t-u2", key: keyRa, body: `{"amount":1000}`})
	want(t, refund, http.StatusCreated, "")
	refundID := strings.Split(refund.body, `"`)[3]
	one, two := string(idOf("u1", keyK1)), string(idOf("u2", keyK2))
	other := core.NewInstallationID("another ledger, where u1 has paid with the same key")
	theirs, err := w.psp.Direct.Charge(t.Context(), psp.ChargeRequest{Key: "theirs", Reference: other.Name(one), Amount: 3000, Currency: "USD", Method: "pm_1"})
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		other.Name(one): "", theirs.ID: "", one: "payment " + one, idOne.Name(one + ":charge"): "payment " + one, two + ":SUCCEEDED": "payment " + two, refundID: "refund " + two,
		"42": "order " + two + ", order " + one, "m1/42": "order " + two + ", order " + one, "m2/42": "", " u1 ": "buyer " + one, "u2": "buyer " + two,
		keyK1: "key " + one, w.core.Charges()[0].Intent: "charge " + one, "pay_nobody": "", "nobody": "", "\x00": "",
	} {
		if got := w.found(name); got != want {
			t.Errorf("%q: got %q, want %q", name, got, want)
		}
	}
	for _, q := range []string{"", "?q=", "?q=" + strings.Repeat("x", 601)} {
		want(t, w.asOperator(ask{method: http.MethodGet, path: "/operator/payments" + q}), http.StatusBadRequest, retryproof.CodeInvalid)
	}
	w.fault(pspemulator.Fault{Operation: pspemulator.OperationRetrieve, Do: pspemulator.LoseReply})
	want(t, w.asOperator(ask{method: http.MethodGet, path: "/operator/payments?q=nobody"}), http.StatusServiceUnavailable, retryproof.CodeUnavailable)
}

// A buyer of years has more payments than a person reads: the last ones count.
func TestASearchForABuyerGivesTheirLastPayments(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	for i := range 60 {
		want(t, w.send(ask{key: fmt.Sprint("tap-", i), body: strings.Replace(order(100), "42", fmt.Sprint("o", i), 1)}), http.StatusCreated, "")
		w.clock.Advance(time.Hour)
	}
	got := strings.Split(w.found("u1"), ", ")
	if len(got) != 50 || got[0] != "buyer "+string(idOf("u1", "tap-59")) || got[49] != "buyer "+string(idOf("u1", "tap-10")) {
		t.Errorf("got %d, from %s to %s, want the last 50, the newest first", len(got), got[0], got[len(got)-1])
	}
}

func TestAnOperatorHasTheProcessorAskedAgain(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply, Count: 2})
	w.fault(pspemulator.Fault{Operation: pspemulator.OperationSearch, Do: pspemulator.LoseReply})
	want(t, w.send(ask{key: keyK1}), http.StatusAccepted, "")
	w.at(1)
	w.resolve(0) // the second answer is lost too, and the resolver waits
	w.at(1.5)
	w.resolve(0)
	want(t, w.asOperator(ask{path: operatorPath() + "/recheck"}), http.StatusOK, "")
	w.resolve(1)
	w.wantState(keyK1, effect.Succeeded)
	p := w.shownToOperator()
	if e := p.Evidence[0]; e.Kind != "act" || e.By != "operator alice" || !strings.Contains(e.Seen, "asked again") {
		t.Errorf("got %+v, want who had it asked again", p.Evidence)
	}
	want(t, w.asOperator(ask{path: operatorPath() + "/recheck"}), http.StatusConflict, retryproof.CodeStateChanged)
	want(t, w.asOperator(ask{path: "/operator/payments/pay_x/ask"}), http.StatusNotFound, retryproof.CodeNotFound)
	want(t, w.asOperator(ask{path: operatorPath() + "/refunds/ref_x/ask"}), http.StatusNotFound, retryproof.CodeNotFound)
	want(t, w.send(ask{path: operatorPath() + "/recheck"}), http.StatusUnauthorized, retryproof.CodeUnauthorized)
}

// case 24: what contradicts the record is a case for a person, until one has closed it under their name.
func TestAConflictIsOnTheListUntilSomebodyHasLooked(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	want(t, w.send(ask{key: keyK1}), http.StatusCreated, "")
	w.at(1)
	want(t, w.send(ask{key: keyK2}), http.StatusCreated, "")
	w.deliver()
	got := w.parkedList().Parked
	if len(got) != 1 || got[0].Hop != "conflict" || got[0].ID != string(idOf("u1", keyK2)) || !strings.Contains(got[0].Reason, "the order was paid before") {
		t.Fatalf("got %+v, want the order that was paid twice", got)
	}
	want(t, w.redrive("conflict", got[0].ID), http.StatusOK, "")
	want(t, w.redrive("conflict", got[0].ID), http.StatusNotFound, retryproof.CodeNotFound)
	w.deliver()
	if got := w.parkedList().Parked; len(got) != 0 {
		t.Errorf("got %+v, want nothing", got)
	}
	shown := w.asOperator(ask{method: http.MethodGet, path: "/operator/payments/" + string(idOf("u1", keyK2))})
	if !strings.Contains(shown.body, `"kind":"act"`) || !strings.Contains(shown.body, "operator alice") {
		t.Errorf("got %s, want who has looked", shown.body)
	}
}

func TestTheStatusSaysHowLongEverythingWaits(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	status := func() (out struct {
		Operator string
		Outbox   struct {
			Waiting, Parked int
			OldestSeconds   float64 `json:"oldest_seconds"`
		}
		Queue *struct {
			DelaySeconds float64 `json:"delay_seconds"`
		}
	}) {
		got := w.asOperator(ask{method: http.MethodGet, path: "/operator/status"})
		want(t, got, http.StatusOK, "")
		if err := json.Unmarshal([]byte(got.body), &out); err != nil {
			t.Fatal(err)
		}
		return out
	}
	want(t, w.send(ask{key: keyK1}), http.StatusCreated, "")
	w.at(7)
	if got := status(); got.Operator != "alice" || got.Outbox.Waiting != 1 || got.Outbox.OldestSeconds != 7 || got.Queue != nil {
		t.Errorf("got %+v, want one event that waits for 7 s", got)
	}
	if _, err := w.system.RelayOnce(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	w.at(9)
	w.deliver()
	if got := status(); got.Outbox.Waiting != 0 || got.Outbox.OldestSeconds != 0 || got.Queue == nil || got.Queue.DelaySeconds != 2 {
		t.Errorf("got %+v, want nothing that waits, and a delay of 2 s", got)
	}
	want(t, w.get("/operator/status"), http.StatusUnauthorized, retryproof.CodeUnauthorized)
}
