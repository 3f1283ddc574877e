package app_test

import (
	"cmp"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

func TestAuth_PermissionsByRole(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators, func(w *world) { w.config.API.BuyerRefunds = time.Hour })
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	paid := "/payments/" + string(idOf("u1", keyK1))
	part := `{"amount":100}`
	for _, c := range []struct {
		who, method, path string
		status            int
	}{
		{"t-u1", "GET", "/merchants/m1/balance", 403},
		{"t-m2", "GET", "/merchants/m1/balance", 403},
		{"t-m1", "GET", "/merchants/m1/balance", 200},
		{"op-alice", "GET", "/merchants/m1/balance", 200},
		{"t-u2", "GET", paid, 404},
		{"t-m2", "GET", paid, 404},
		{"t-u1", "GET", paid, 200},
		{"t-m1", "GET", paid, 200},
		{"op-alice", "GET", paid, 200},
		{"t-u2", "POST", paid + "/refunds", 404}, {"t-m2", "POST", paid + "/refunds", 404},
		{"t-u1", "POST", paid + "/refunds", 201},
		{"t-m1", "POST", paid + "/refunds", 201},
		{"op-alice", "POST", paid + "/refunds", 201},
		{"t-m1", "POST", "/payments", 400},
		{"op-alice", "POST", "/payments", 401},
		{"t-m1", "GET", "/admin/work.json", 401},
	} {
		got := w.send(request{method: c.method, path: c.path, token: c.who, key: keyRa, body: part})
		if got.status != c.status {
			t.Errorf("%s %s %s: got %d %s, want %d", c.who, c.method, c.path, got.status, got.body, c.status)
		}
	}

	w.at(3600)
	want(t, w.send(request{path: paid + "/refunds", key: keyRa, body: part}), http.StatusCreated, "") // a retry after a lost response
	want(t, w.send(request{path: paid + "/refunds", key: keyRb, body: part}), http.StatusForbidden,
		retrytype.CodeForbidden)
	want(t, w.send(request{path: paid + "/refunds", token: "t-m1", key: keyRb, body: part}), http.StatusCreated, "")
	shown := w.asOperator(request{method: http.MethodGet, path: operatorPath()}).body
	for _, who := range []string{`"caller":"u1"`, `"caller":"merchant m1"`, `"caller":"operator alice"`} {
		if !strings.Contains(shown, who) {
			t.Errorf("got %s, want %s among the refund callers", shown, who)
		}
	}

	w.deliver()
	w.wantBalance(12_000 + 3000 - 4*100)
}

func TestAuth_OperatorsChangesAreAudited(t *testing.T) {
	t.Parallel()
	broken := true
	failAudit := whileBroken(func(op string) error {
		if op == "action.save" {
			return retrytype.Reject(retrytype.CodeUnavailable, "down", nil)
		}
		return nil
	}, nil)
	w := newWorld(t, withOperators, func(w *world) { failAudit(w, &broken) })
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")

	refund := request{path: pathK1 + "/refunds", token: "t-m1", key: keyRa, body: `{"amount":100}`}
	want(t, w.send(refund), http.StatusCreated, "")
	want(t, w.asOperator(refund), http.StatusServiceUnavailable, retrytype.CodeUnavailable)
	w.deliver()
	w.wantBalance(12_000 + 3000 - 100)

	broken = false
	refunded := w.asOperator(refund)
	want(t, refunded, http.StatusCreated, "")
	w.clock.Advance(time.Second)
	w.asOperator(request{path: pathK1 + "/cancel"})

	log := listed[admin.Action](w, "actions")
	if len(log) != 2 || log[0].Kind != "cancel-payment" || log[0].Status != admin.Failed {
		t.Fatalf("got %+v, want a failed cancel and a refund", log)
	}
	entry := log[1]
	_, id, named := strings.Cut(entry.Reason, "ref_")
	if entry.Actor != "operator alice" || entry.Status != admin.Done || !named || !strings.Contains(refunded.body, id) {
		t.Errorf("got %+v for the refund %s", entry, refunded.body)
	}
}

func TestAuth_BuyersCannotRefundByDefault(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.config.API.BuyerRefunds = 0 })
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	want(t, w.refundAll(), http.StatusForbidden, retrytype.CodeForbidden)
}

func TestAuth_FailuresAreCountedAndLogsRateLimited(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for range 20 {
		want(t, w.send(request{key: keyK1, token: "guess"}), http.StatusUnauthorized, retrytype.CodeUnauthorized)
		w.clock.Advance(time.Second)
	}

	w.wantMetric("retryproof_unauthorized_total ", 20)
	if got := w.log.lines("level=WARN"); got != 2 || w.log.lines("guess") != 0 {
		t.Errorf("got %d lines, want 2 in 20 s, and no token", got)
	}
}

func TestReconcile_RecordsOperator(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators, func(w *world) { w.deps.Lister = w.psp })
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	w.at(60)
	got := w.asOperator(
		request{
			path: "/admin/reconcile.json",
			body: `{"reason":"x","from":"2026-03-04T00:00:00Z","to":"2026-03-05T00:00:00Z","settle":"true"}`,
		},
	)
	want(t, got, http.StatusOK, "")
	if e := w.operatorView().Evidence; len(e) != 1 || e[0].Actor != "operator alice" ||
		!strings.Contains(e[0].Detail, "the processor lists") {
		t.Errorf("got %+v, want the operator in the evidence", e)
	}
}

// Neither the response nor the database calls, and therefore the timing, may reveal that the
// payment exists.
func TestAuth_OtherBuyersPaymentLooksMissing(t *testing.T) {
	t.Parallel()
	w := paid(t)
	s, calls := w.counting()
	for _, a := range []request{
		{method: http.MethodGet, path: "/payments/ID"},
		{method: http.MethodGet, path: "/payments/ID/hops"},
		{method: http.MethodGet, path: "/payments/ID/refunds"},
		{path: "/payments/ID/refunds", key: keyRa, body: `{"amount":1000}`},
		{path: "/payments/ID/refunds", key: keyRa, body: `{}`},
		{path: "/payments/ID/refunds"},
		{path: "/payments/ID/refunds/resolve", key: keyRa},
		{path: "/payments/ID/refunds/resolve"},
		{path: "/payments/ID/cancel"},
	} {
		path := a.path
		a.token, a.body = "t-u2", cmp.Or(a.body, " ")
		a.path = strings.Replace(path, "ID", string(idOf("u1", keyK1)), 1)
		sendTo(t, s, a) // a route's first request also checks it against earlier releases
		calls.take()
		foreign, foreignCalls := sendTo(t, s, a), calls.take()
		a.path = strings.Replace(path, "ID", string(idOf("u1", keyK2)), 1)
		absent, absentCalls := sendTo(t, s, a), calls.take()

		if foreignCalls != absentCalls {
			t.Errorf("%s: got database calls %q, want %q", path, foreignCalls, absentCalls)
		}
		if foreign.status != absent.status || foreign.body != absent.body || foreign.status < 400 {
			t.Errorf("%s: got %d %s, want %d %s", path, foreign.status, foreign.body, absent.status, absent.body)
		}
	}
}

// An empty name equals AnyCaller and would match every payment.
func TestAuth_RejectsEmptyCaller(t *testing.T) {
	t.Parallel()
	w := paid(t)
	w.tokens.caller["t-empty"] = ""
	want(t, w.send(request{method: http.MethodGet, path: "/payments/" + string(idOf("u1", keyK1)), token: "t-empty"}),
		http.StatusUnauthorized, retrytype.CodeUnauthorized)
}
