package payments_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

// withOperators configures the operators alice and bob.
func withOperators(w *world) {
	w.deps.Operator = func(token string) (string, bool) {
		name, ok := map[string]string{"op-alice": "alice", "op-bob": "bob"}[token]
		return name, ok
	}
}

func operatorPath() string { return "/operator/payments/" + string(idOf("u1", keyK1)) }

// operatorView is the response of GET /operator/payments/{id}.
type operatorView struct {
	State    string          `json:"state"`
	Caller   string          `json:"caller"`
	ChargeID string          `json:"charge_id"`
	Refunded int64           `json:"refunded"`
	Evidence []shownEvidence `json:"evidence"`
	Refunds  []struct {
		ID       string          `json:"id"`
		State    string          `json:"state"`
		RefundID string          `json:"refund_id"`
		Evidence []shownEvidence `json:"evidence"`
	} `json:"refunds"`
}

type shownEvidence struct {
	At               time.Time
	Kind, By, Detail string
}

func (w *world) asOperator(a request) response {
	w.t.Helper()
	a.token = "op-alice"
	return w.send(a)
}

func (w *world) operatorView() operatorView {
	w.t.Helper()
	got := w.asOperator(request{method: http.MethodGet, path: operatorPath()})
	want(w.t, got, http.StatusOK, "")
	var out operatorView
	if err := json.Unmarshal([]byte(got.body), &out); err != nil {
		w.t.Fatal(err)
	}

	for _, secret := range []string{keyK1, keyK2, keyRa, keyRb, "t-u1", "op-alice"} {
		if strings.Contains(got.body, secret) {
			w.t.Errorf("an operator is shown %s: %s", secret, got.body)
		}
	}
	return out
}

// resolveManually posts a resolution for K1's payment or, if refund is set, for that refund.
func (w *world) resolveManually(refund, state, reference, reason string) response {
	w.t.Helper()
	path := operatorPath()
	if refund != "" {
		path += "/refunds/" + refund
	}

	body, err := json.Marshal(map[string]string{"state": state, "reference": reference, "reason": reason})
	if err != nil {
		w.t.Fatal(err)
	}
	return w.asOperator(request{path: path + "/resolution", body: string(body)})
}

// unknown returns a world in which K1's payment is UNKNOWN.
func unknown(t *testing.T, tune ...func(*world)) *world {
	t.Helper()
	w := newWorld(t, append(tune, withOperators)...)
	stuck(t, w)
	return w
}

func TestOperator_RequiresOperatorToken(t *testing.T) {
	t.Parallel()
	w := unknown(t)
	unconfigured := newWorld(t) // alice is not an operator here
	body := `{"state":"FAILED","reason":"x"}`
	for _, a := range []request{
		{method: http.MethodGet, path: "/operator/unknown"},
		{method: http.MethodGet, path: operatorPath()},
		{path: operatorPath() + "/resolution", body: body},
		{path: operatorPath() + "/refunds/ref_1/resolution", body: body},
		{path: "/operator/reconciliations", body: `{"from":"2026-03-01T00:00:00Z","to":"2026-03-02T00:00:00Z"}`},
		{path: "/operator/replays", body: `{"from":"2026-03-01T00:00:00Z","to":"2026-03-02T00:00:00Z"}`},
	} {
		for _, token := range []string{"t-u1", "none", "alice"} {
			a.token = token
			want(t, w.send(a), http.StatusUnauthorized, retryproof.CodeUnauthorized)
		}
		a.token = "op-alice"
		want(t, unconfigured.send(a), http.StatusUnauthorized, retryproof.CodeUnauthorized)
	}

	w.wantState(keyK1, retryproof.StateUnknown)
}

func TestResolution_IsReplayedAndRecordedAsEvidence(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		state, reference string
		status           int
		code             retryproof.Code
		balance          int64
	}{
		{"SUCCEEDED", "ch_by_hand", http.StatusCreated, "", 15_000},
		{"FAILED", "", http.StatusPaymentRequired, "", 12_000},
		{"VOID", "", http.StatusConflict, retryproof.CodeVoid, 12_000},
	} {
		t.Run(c.state, func(t *testing.T) {
			t.Parallel()
			w := unknown(t)
			want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
			w.clock.Advance(time.Hour)
			want(t, w.resolveManually("", c.state, c.reference, "seen in the dashboard"), http.StatusOK, "")
			for range 2 {
				want(t, w.send(request{key: keyK1}), c.status, c.code)
				w.clock.Advance(48 * time.Hour) // the claim expires
			}
			wantBodyState(t, w.resolveKey(keyK1), http.StatusOK, c.state)
			w.resolveFor(time.Hour)
			w.deliver()
			w.wantBalance(c.balance)
			shown := w.operatorView()
			if len(shown.Evidence) != 1 || shown.State != c.state || shown.ChargeID != c.reference {
				t.Fatalf("got %+v, want %s with one evidence", shown, c.state)
			}
			if e := shown.Evidence[0]; e.Kind != "resolution" || e.By != "operator alice" ||
				e.Detail != "seen in the dashboard" ||
				!e.At.Equal(start.Add(time.Hour)) {
				t.Errorf("got %+v, want the operator, time and reason", e)
			}
			if a := w.audit(); a.Unbalanced != 0 || a.WrongBalance != 0 {
				t.Errorf("got %+v", a)
			}
			want(t, w.send(request{key: keyK2}), http.StatusCreated, "") // a new key still works
		})
	}
}

// Only an identical resolution by the same operator succeeds again.
func TestResolution_FinalStateReturns409(t *testing.T) {
	t.Parallel()
	w := unknown(t)
	first := w.resolveManually("", "SUCCEEDED", "ch_1", "seen")
	want(t, first, http.StatusOK, "")
	want(t, w.resolveManually("", "SUCCEEDED", "ch_1", "seen"), http.StatusOK, "")
	rejected := func(got response, words string) {
		t.Helper()
		want(t, got, http.StatusConflict, retryproof.CodeStateChanged)
		if !strings.Contains(got.body, words) {
			t.Errorf("got %s, want %q", got.body, words)
		}
	}

	rejected(w.resolveManually("", "FAILED", "", "no"), "SUCCEEDED")
	rejected(w.resolveManually("", "VOID", "", "no"), "SUCCEEDED")
	rejected(w.resolveManually("", "SUCCEEDED", "ch_2", "seen again"), "ch_1")
	rejected(
		w.send(
			request{
				path:  operatorPath() + "/resolution",
				token: "op-bob",
				body:  `{"state":"SUCCEEDED","reference":"ch_1","reason":"me too"}`,
			},
		),
		"SUCCEEDED",
	)
	w.deliver()
	w.wantBalance(15_000)
	w.wantMetric("retryproof_payment_recovery_total result=resolved", 1)

	void := newWorld(t, withOperators) // voided before an order came
	wantBodyState(t, void.resolveKey(keyK1), http.StatusOK, "VOID")
	for _, state := range []string{"SUCCEEDED", "FAILED"} {
		rejected(void.resolveManually("", state, map[bool]string{true: "ch_1"}[state == "SUCCEEDED"], "x"), "VOID")
	}

	none := newWorld(t, withOperators)
	want(t, none.resolveManually("", "FAILED", "", "x"), http.StatusNotFound, retryproof.CodeNotFound)
	want(t, none.asOperator(request{method: http.MethodGet, path: operatorPath()}), http.StatusNotFound,
		retryproof.CodeNotFound)
}

func TestResolution_ReportsEveryInvalidField(t *testing.T) {
	t.Parallel()
	w := unknown(t)
	long := strings.Repeat("x", 1001)
	for _, c := range []struct {
		body string
		want []string
	}{
		{" ", nil},
		{"null", nil},
		{"[]", nil},
		{`{"state":"FAILED","reason":"x"}{}`, nil},
		{`{"state":"FAILED","state":"VOID","reason":"x"}`, nil},
		{"{\"state\":\"FAILED\",\"reason\":\"\xff\"}", nil},
		{`{}`, []string{"state", "reason"}},
		{`{"state":"SUCCEEDED"}`, []string{"reference", "reason"}},
		{`{"state":"UNKNOWN","reference":"ch é","reason":"` + long + `","why":1}`, []string{"state", "reference", "reason", "why"}},
		{`{"state":1,"reason":true,"reference":[]}`, []string{"state must be a string", "reason must be a string", "reference must be a string"}},
		{`{"state":"VOID","reference":"ch_1","reason":"x"}`, []string{"reference"}},
		{`{"state":"FAILED","reason":"a\u0000b"}`, []string{"reason"}},
		{`{"state":"FAILED","reference":"` + long + `","reason":"x"}`, []string{"reference"}},
	} {
		got := w.asOperator(request{path: operatorPath() + "/resolution", body: c.body})
		want(t, got, http.StatusBadRequest, retryproof.CodeInvalid)
		var problem struct{ Detail string }
		if err := json.Unmarshal([]byte(got.body), &problem); err != nil {
			t.Fatal(err)
		}
		for _, want := range c.want {
			if !strings.Contains(problem.Detail, want) {
				t.Errorf("%s: got %q, want %q", c.body, problem.Detail, want)
			}
		}
	}

	huge := `{"state":"FAILED","reason":"` + strings.Repeat("x", 20<<10) + `"}`
	want(t, w.asOperator(request{path: operatorPath() + "/resolution", body: huge}),
		http.StatusRequestEntityTooLarge, retryproof.CodeTooLarge)
	w.wantState(keyK1, retryproof.StateUnknown)
	if e := w.operatorView().Evidence; len(e) != 0 {
		t.Errorf("got evidence %+v, want none", e)
	}
}

func TestResolution_OfRefund(t *testing.T) {
	t.Parallel()
	for state, refunded := range map[string]int64{"SUCCEEDED": 3000, "FAILED": 0, "VOID": 0} {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			w := paid(t, withOperators)
			w.refundFault(pspemulator.Fault{Do: pspemulator.LoseRequest})
			want(t, w.refundAll(), http.StatusAccepted, "")
			id := string(idOfRefundAll)
			reference := map[bool]string{true: "re_by_hand"}[state == "SUCCEEDED"]
			want(t, w.resolveManually("ref_missing", state, reference, "x"), http.StatusNotFound, retryproof.CodeNotFound)
			for range 2 {
				want(t, w.resolveManually(id, state, reference, "seen in the dashboard"), http.StatusOK, "")
			}
			w.wantRefunds(refunded, map[retryproof.State]int64{retryproof.State(state): 1})
			shown := w.operatorView()
			if len(shown.Refunds) != 1 || shown.Refunds[0].State != state || len(shown.Refunds[0].Evidence) != 1 ||
				shown.Refunds[0].Evidence[0].By != "operator alice" ||
				shown.Refunded != refunded {
				t.Errorf("got %+v, want the refund with its evidence", shown)
			}
			want(t, w.resolveManually(id, map[bool]string{true: "FAILED", false: "VOID"}[state != "FAILED"], "", "no"),
				http.StatusConflict, retryproof.CodeStateChanged)
			w.deliver()
			w.wantBalance(15_000 - refunded)
			if refunded == 0 {
				want(t, w.refund(keyRa, 3000), http.StatusCreated, "") // the reservation was released
			}
		})
	}
}

func TestOperator_ListsUnresolved(t *testing.T) {
	t.Parallel()
	w := paid(t, withOperators)
	w.refundFault(pspemulator.Fault{Do: pspemulator.LoseRequest})
	want(t, w.refund(keyRa, 1000), http.StatusAccepted, "")
	w.fault(pspemulator.Fault{Do: pspemulator.Error500})
	want(t, w.send(request{key: keyK2, amount: 500}), http.StatusAccepted, "")
	w.resolveFor(2 * time.Hour)
	got := w.asOperator(request{method: http.MethodGet, path: "/operator/unknown"})
	want(t, got, http.StatusOK, "")
	var list struct {
		Unknown []struct {
			ID        string `json:"id"`
			PaymentID string `json:"payment_id"`
			Kind      string `json:"kind"`
			State     string `json:"state"`
			Amount    int64  `json:"amount"`
			Attempts  int    `json:"attempts"`
			NextAt    string `json:"next_at"`
		} `json:"unknown"`
	}
	if err := json.Unmarshal([]byte(got.body), &list); err != nil {
		t.Fatal(err)
	}
	if len(list.Unknown) != 1 { // recovery has completed the refund
		t.Fatalf("got %+v, want the payment", list)
	}
	if o := list.Unknown[0]; o.ID != string(idOf("u1", keyK2)) || o.PaymentID != o.ID || o.Kind != "payment" ||
		o.State != "UNKNOWN" ||
		o.Amount != 500 ||
		o.Attempts < 2 ||
		o.NextAt == "" {
		t.Errorf("got %+v, want K2's payment", o)
	}

	w.refundFault(pspemulator.Fault{Do: pspemulator.LoseRequest})
	want(t, w.refund(keyRb, 700), http.StatusAccepted, "")
	got = w.asOperator(request{method: http.MethodGet, path: "/operator/unknown"})
	if want := fmt.Sprintf(
		`"payment_id":"%s","kind":"refund","state":"UNKNOWN","amount":700`,
		idOf("u1", keyK1),
	); !strings.Contains(
		got.body,
		want,
	) {
		t.Errorf("got %s, want %s", got.body, want)
	}
	if strings.Contains(got.body, keyK2) || strings.Contains(got.body, keyRb) {
		t.Errorf("got %s, with a client's key", got.body)
	}
}

func TestResolution_AfterRecoveryReturns409(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	w.resolve(1)
	want(t, w.resolveManually("", "FAILED", "", "too late"), http.StatusConflict, retryproof.CodeStateChanged)
	w.wantState(keyK1, retryproof.StateSucceeded)
	shown := w.operatorView()
	if len(shown.Evidence) != 1 || !strings.HasPrefix(shown.Evidence[0].By, "resolver-") ||
		!strings.Contains(shown.Evidence[0].Detail, shown.ChargeID) {
		t.Errorf("got %+v, want recovery's evidence", shown.Evidence)
	}
}
