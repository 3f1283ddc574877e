package payments_test

import (
	"cmp"
	"net/http"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
)

// Neither the response nor the database calls, and therefore the timing, may reveal that the
// payment exists.
func TestAuth_OtherBuyersPaymentLooksMissing(t *testing.T) {
	t.Parallel()
	w := paid(t)
	s, calls := w.counting()
	for _, a := range []request{
		{method: http.MethodGet, path: "/payments/ID"}, {method: http.MethodGet, path: "/payments/ID/hops"}, {method: http.MethodGet, path: "/payments/ID/refunds"},
		{path: "/payments/ID/refunds", key: keyRa, body: `{"amount":1000}`}, {path: "/payments/ID/refunds", key: keyRa, body: `{}`}, {path: "/payments/ID/refunds"},
		{path: "/payments/ID/refunds/resolve", key: keyRa}, {path: "/payments/ID/refunds/resolve"}, {path: "/payments/ID/cancel"},
	} {
		path := a.path
		a.token, a.body = "t-u2", cmp.Or(a.body, " ")
		a.path = strings.Replace(path, "ID", string(idOf("u1", keyK1)), 1)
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
	want(t, w.send(request{method: http.MethodGet, path: "/payments/" + string(idOf("u1", keyK1)), token: "t-empty"}), http.StatusUnauthorized, retryproof.CodeUnauthorized)
}
