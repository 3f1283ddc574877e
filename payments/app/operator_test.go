package app_test

import (
	"cmp"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments/app"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

// withOperators adds the operators alice and bob to the default one.
func withOperators(w *world) {
	w.config.API.Operator = func(token string) (string, bool) {
		name, ok := map[string]string{"op-alice": "alice", "op-bob": "bob", "t-olga": "olga"}[token]
		return name, ok
	}
}

func operatorPath() string { return "/admin/payment.json?id=" + string(idOf("u1", keyK1)) }

// operatorView is the response of GET /admin/payment.json.
type operatorView struct {
	State    string           `json:"state"`
	Caller   string           `json:"caller"`
	ChargeID string           `json:"charge_id"`
	Refunded int64            `json:"refunded"`
	Evidence []admin.Evidence `json:"evidence"`
	Refunds  []struct {
		ID       string           `json:"id"`
		State    string           `json:"state"`
		RefundID string           `json:"refund_id"`
		Evidence []admin.Evidence `json:"evidence"`
	} `json:"refunds"`
}

func (w *world) sendToConsole(a request) response {
	w.t.Helper()
	if w.consoles[w.system] == nil {
		console, err := w.system.Console(admin.Config{Authorize: func(r *http.Request) (string, error) {
			if name, ok := w.config.API.Operator(strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")); ok {
				return "operator " + name, nil
			}
			return "", nil
		}})
		if err != nil {
			w.t.Fatal(err)
		}
		if w.consoles == nil {
			w.consoles = map[*app.App]http.Handler{}
		}
		w.consoles[w.system] = console
	}

	r, rec := a.request(), httptest.NewRecorder()
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if strings.Contains(a.path, ".json") {
		r.Header.Set("Content-Type", "application/json")
	}
	w.consoles[w.system].ServeHTTP(rec, r)
	return read(w.t, rec.Result())
}

// items returns the items of a list that the console's API responds with.
func items[T any](w *world, a request) []T {
	w.t.Helper()
	got := w.send(a)
	var page admin.Page[T]
	if err := json.Unmarshal([]byte(got.body), &page); err != nil || got.status != http.StatusOK {
		w.t.Fatalf("%s: got %d %s, %v", a.path, got.status, got.body, err)
	}
	return page.Items
}

// listed returns the first page of one of the console's lists.
func listed[T any](w *world, list string) []T {
	w.t.Helper()
	path := "/admin/" + list + ".json"
	if list == "unknown" {
		path = "/admin/work.json?state=unknown"
	}
	return items[T](w, request{method: http.MethodGet, path: path, token: "op-alice"})
}

// submit submits a command with one target as the operator with the given token.
func (w *world) submit(token string, c admin.Command) admin.Action {
	w.t.Helper()
	body, err := json.Marshal(c)
	if err != nil {
		w.t.Fatal(err)
	}
	return items[admin.Action](w, request{path: "/admin/actions.json", token: token, body: string(body)})[0]
}

func (w *world) act(kind admin.Kind, target string) admin.Action {
	w.t.Helper()
	return w.submit("op-alice", admin.Command{Kind: kind, Targets: []string{target}, Reason: "checked"})
}

func wantAction(t testing.TB, got admin.Action, want admin.ActionStatus) {
	t.Helper()
	if got.Status != want {
		t.Errorf("got %+v, want %s", got, want)
	}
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

func resolution(id, state, reference, reason string) admin.Command {
	c := admin.Command{
		Kind:    admin.Resolve,
		Targets: []string{cmp.Or(id, string(idOf("u1", keyK1)))},
		Outcome: retrytype.State(state),
		Reason:  reason,
	}
	if reference != "" {
		c.Reply, _ = json.Marshal(reference)
	}
	return c
}

// resolveManually resolves the payment or refund id, by default K1's payment.
func (w *world) resolveManually(id, state, reference, reason string) admin.Action {
	w.t.Helper()
	return w.submit("op-alice", resolution(id, state, reference, reason))
}

// force is resolveManually for an outcome that the processor's search does not confirm.
func (w *world) force(id, state, reference, reason string) admin.Action {
	w.t.Helper()
	c := resolution(id, state, reference, reason)
	c.Force = true
	return w.submit("op-alice", c)
}

// searchWait is longer than a call's lease and the search lag together.
const searchWait = 90 * time.Second

// settleSearch checks that one empty search cannot fail id, and waits until a second one can.
func (w *world) settleSearch(id string) {
	w.t.Helper()
	wantAction(w.t, w.resolveManually(id, "FAILED", "", "too early"), admin.Failed)
	w.clock.Advance(searchWait)
}

// failWrongly fails K1's payment while the search that would find its charge is down.
func (w *world) failWrongly() {
	w.t.Helper()
	w.fault(pspemulator.Fault{Operation: pspemulator.OperationSearch, Do: pspemulator.Error500})
	wantAction(w.t, w.force("", "FAILED", "", "not in the dashboard"), admin.Done)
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
	period := `{"day":"2026-03-04","reason":"x"}`
	for _, a := range []request{
		{method: http.MethodGet, path: "/admin/payments.json?q=42"},
		{method: http.MethodGet, path: "/admin/reconcile"},
		{method: http.MethodGet, path: operatorPath()},
		{path: "/admin/reconcile.json", body: period},
		{path: "/admin/replay.json", body: period},
		{path: "/admin/refund.json", body: period},
	} {
		for _, token := range []string{"t-u1", "t-m1", "none", "alice"} {
			a.token = token
			want(t, w.send(a), http.StatusUnauthorized, retrytype.CodeUnauthorized)
		}
		a.token = "op-alice"
		want(t, unconfigured.send(a), http.StatusUnauthorized, retrytype.CodeUnauthorized)
	}

	w.wantState(keyK1, retrytype.StateUnknown)
}

func TestResolution_IsReplayedAndRecordedAsEvidence(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		state, reference string
		status           int
		code             retrytype.Code
		balance          int64
	}{
		{"SUCCEEDED", "ch_by_hand", http.StatusCreated, "", 15_000},
		{"FAILED", "", http.StatusPaymentRequired, "", 12_000},
		{"FAILED", "ch_declined", http.StatusPaymentRequired, "", 12_000},
		{"VOID", "", http.StatusConflict, retrytype.CodeVoid, 12_000},
	} {
		t.Run(c.state, func(t *testing.T) {
			t.Parallel()
			w := unknown(t)
			want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
			w.settleSearch("")
			w.at(3600)
			resolve, detail := w.resolveManually, "seen in the dashboard"
			if c.state == "SUCCEEDED" { // the processor's search has no such charge
				w.psp.misreported.Store(c.reference, refOf("u1", keyK1))
				wantAction(t, resolve("", c.state, c.reference, detail), admin.Failed)
				resolve, detail = w.force, "forced: "+detail
			}
			wantAction(t, resolve("", c.state, c.reference, "seen in the dashboard"), admin.Done)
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
			if e := shown.Evidence[0]; e.Kind != "resolution" || e.Actor != "operator alice" ||
				e.Detail != detail ||
				!e.At.Equal(start.Add(time.Hour)) {
				t.Errorf("got %+v, want the operator, time and reason", e)
			}
			if a := w.audit(); a.WrongBalance != 0 {
				t.Errorf("got %+v", a)
			}
			want(t, w.send(request{key: keyK2, ownOrder: true}), http.StatusCreated, "") // a new key still works
		})
	}
}

// Only an identical resolution by the same operator succeeds again.
func TestResolution_FinalStateIsKept(t *testing.T) {
	t.Parallel()
	w := unknown(t)
	w.psp.misreported.Store("ch_1", refOf("u1", keyK1))
	w.psp.misreported.Store("ch_2", refOf("u1", keyK1))
	wantAction(t, w.force("", "SUCCEEDED", "ch_1", "seen"), admin.Done)
	wantAction(t, w.resolveManually("", "SUCCEEDED", "ch_1", "seen"), admin.Done)
	rejected := func(got admin.Action, words string) {
		t.Helper()
		if got.Status != admin.Failed || !strings.Contains(got.Detail, words) {
			t.Errorf("got %+v, want a failure with %q", got, words)
		}
	}

	rejected(w.resolveManually("", "FAILED", "", "no"), "SUCCEEDED")
	rejected(w.resolveManually("", "VOID", "", "no"), "SUCCEEDED")
	rejected(w.force("", "VOID", "", "no"), "SUCCEEDED")
	rejected(w.resolveManually("", "SUCCEEDED", "ch_2", "seen again"), "ch_1")
	rejected(w.submit("op-bob", resolution("", "SUCCEEDED", "ch_1", "me too")), "SUCCEEDED")
	w.deliver()
	w.wantBalance(15_000)
	w.wantMetric("retryproof_payment_recovery_total result=resolved", 1)

	void := newWorld(t, withOperators) // voided before an order came
	wantBodyState(t, void.resolveKey(keyK1), http.StatusOK, "VOID")
	for _, state := range []string{"SUCCEEDED", "FAILED"} {
		rejected(void.resolveManually("", state, map[bool]string{true: "ch_1"}[state == "SUCCEEDED"], "x"), "VOID")
	}

	none := newWorld(t, withOperators)
	wantAction(t, none.resolveManually("", "FAILED", "", "x"), admin.Failed)
	want(t, none.asOperator(request{method: http.MethodGet, path: operatorPath()}), http.StatusNotFound,
		retrytype.CodeNotFound)
}

func TestResolution_RejectsInvalidFields(t *testing.T) {
	t.Parallel()
	w := unknown(t)
	long := strings.Repeat("x", 1001)
	for _, c := range []admin.Command{
		resolution("", "UNKNOWN", "", "x"),
		resolution("", "SUCCEEDED", "", "x"),
		resolution("", "VOID", "ch_1", "x"),
		resolution("", "FAILED", "", ""),
		resolution("", "FAILED", "", "a\x00b"),
		resolution("", "FAILED", "", long),
	} {
		body, _ := json.Marshal(c)
		want(t, w.asOperator(request{path: "/admin/actions.json", body: string(body)}),
			http.StatusBadRequest, retrytype.CodeInvalid)
	}

	w.clock.Advance(searchWait) // so that only the reference is wrong
	for _, reference := range []string{"ch é", "ch_1\u200b", "ch_1\n", long[:201]} {
		wantAction(t, w.succeedWrongly("", reference, "x"), admin.Failed)
		wantAction(t, w.force("", "FAILED", reference, "x"), admin.Failed)
	}

	w.wantState(keyK1, retrytype.StateUnknown)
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
			wantAction(t, w.resolveManually("ref_missing", state, reference, "x"), admin.Failed)
			w.settleSearch(id)
			resolve := w.resolveManually
			if state == "SUCCEEDED" { // the processor's search has no such refund
				w.psp.misreported.Store(reference, idOne.Name(id))
				resolve = w.force
			}
			for range 2 {
				wantAction(t, resolve(id, state, reference, "seen in the dashboard"), admin.Done)
			}
			w.wantRefunds(refunded, map[retrytype.State]int64{retrytype.State(state): 1})
			shown := w.operatorView()
			if len(shown.Refunds) != 1 || shown.Refunds[0].State != state || len(shown.Refunds[0].Evidence) != 1 ||
				shown.Refunds[0].Evidence[0].Actor != "operator alice" ||
				shown.Refunded != refunded {
				t.Errorf("got %+v, want the refund with its evidence", shown)
			}
			wantAction(t, w.resolveManually(id, map[bool]string{true: "FAILED", false: "VOID"}[state != "FAILED"], "", "no"), admin.Failed)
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
	want(t, w.send(request{key: keyK2, amount: 500, ownOrder: true}), http.StatusAccepted, "")
	w.resolveFor(2 * time.Hour)
	list := listed[admin.Request](w, "unknown")
	if len(list) != 1 { // recovery has completed the refund
		t.Fatalf("got %+v, want the payment", list)
	}
	if o := list[0]; o.ID != idOf("u1", keyK2) || o.State != "UNKNOWN" || o.Attempts < 2 || o.NextAttemptAt.IsZero() {
		t.Errorf("got %+v, want K2's payment", o)
	}

	w.refundFault(pspemulator.Fault{Do: pspemulator.LoseRequest})
	want(t, w.refund(keyRb, 700), http.StatusAccepted, "")
	if list = listed[admin.Request](w, "unknown"); len(list) != 2 || list[1].Operation != "refund" {
		t.Fatalf("got %+v, want the payment and the refund", list)
	}

	page := w.asOperator(request{method: http.MethodGet, path: "/admin/payment?id=" + string(list[1].ID)})
	if !strings.Contains(page.body, string(idOf("u1", keyK1))) || !strings.Contains(page.body, "7.00") {
		t.Errorf("got %s, want the refund's payment", page.body)
	}
}

func TestConsole_RendersEveryPageEscaped(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators, withLister)
	want(t, w.send(request{key: keyK1, body: strings.Replace(order(3000), "42", `<xss>\u202e`, 1)}), http.StatusCreated, "")
	w.deliver()
	w.chargeDirectly(w.open("resolvable"), 3000)
	w.chargeDirectly("pay_elsewhere", 700)
	w.open("missing")

	form := request{body: "day=2026-03-04&from=&to=&reason=x", header: http.Header{"Sec-Fetch-Site": {"same-origin"}}}
	for _, page := range []string{"payments", "payments?q=u1", "payment?id=" + string(idOf("u1", keyK1)), "reconcile", "replay"} {
		form.path = "/admin/" + page
		requests := []request{{method: http.MethodGet, path: form.path}}
		if strings.HasPrefix(page, "re") {
			requests = append(requests, form)
		}
		for _, a := range requests {
			got := w.asOperator(a)
			if got.status != http.StatusOK || strings.Contains(got.body, "<xss") || strings.Contains(got.body, "\u202e") {
				t.Errorf("%s %s: got %d %s", a.method, page, got.status, got.body)
			}
		}
	}
}

func TestResolution_AfterRecoveryFails(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	w.resolve(1)
	wantAction(t, w.resolveManually("", "FAILED", "", "too late"), admin.Failed)
	w.wantState(keyK1, retrytype.StateSucceeded)
	shown := w.operatorView()
	if len(shown.Evidence) != 1 || !strings.HasPrefix(shown.Evidence[0].Actor, "resolver-") ||
		!strings.Contains(shown.Evidence[0].Detail, shown.ChargeID) {
		t.Errorf("got %+v, want recovery's evidence", shown.Evidence)
	}
}
