package app_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp/stripe"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

// denying returns a client for a Stripe that responds to one resource with the given status.
func denying(t *testing.T, resource string, status int) *stripe.Client {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body := `{"id":"acct_1","data":[]}`
		if r.URL.Path == "/v1/"+resource {
			w.WriteHeader(status)
			body = `{"error":{"type":"invalid_request_error","message":"rk_test_1 lacks 'rak_example_write'"}}`
		}
		_, _ = io.WriteString(w, body)
	}))
	t.Cleanup(server.Close)

	client, err := stripe.New(stripe.Config{BaseURL: server.URL, APIKey: "rk_test_1"})
	if err != nil {
		t.Fatal(err)
	}
	return client
}

func TestPermissions_DeniedReadStopsTheStartButAnOutageDoesNot(t *testing.T) {
	t.Parallel()
	for resource, name := range map[string]string{
		"payment_intents": "PaymentIntents", "refunds": "Refunds", "disputes": "Disputes",
	} {
		err := payments.BindAccount(t.Context(), memory.New(), denying(t, resource, 403))
		if retrytype.CodeOf(err) != retrytype.CodeInvalid || !strings.Contains(fmt.Sprint(err), name) {
			t.Errorf("got %v, want an error that names %s", err, name)
		}
		if err := payments.BindAccount(t.Context(), memory.New(), denying(t, resource, 503)); err != nil {
			t.Errorf("outage of %s: %v", name, err)
		}
	}
}

func TestPermissions_DeniedWriteIsNamedInTheLog(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.deps.PSP = denying(t, "payment_intents", 403) })
	want(t, w.send(request{key: keyK1}), 503, retrytype.CodeUnavailable)
	if w.log.lines("rak_example_write") == 0 || w.log.lines("rk_test_1") != 0 {
		t.Error("want the permission in the log, without the API key")
	}
}

func TestGate_FinishedPaymentIsReadableInAnOutage(t *testing.T) {
	t.Parallel()
	eachLoss(t, func(t *testing.T, w *world, down *bool, lose func(func())) {
		want(t, w.send(sale("paid", "1", "pm_1")), 201, "")
		want(t, w.send(sale("open", "2", challengeCard)), 202, "")
		*down = true
		lose(w.backUp())

		const query = "?allow_unchecked=true"
		wantUnchecked(t, w.getAsOperator(salePath("paid")))
		paid := w.getAsOperator(salePath("paid") + query)
		wantFields(t, paid, 200, map[string]any{"state": "SUCCEEDED", "unchecked": true})
		wantUnchecked(t, w.getAsOperator(salePath("open")+query))
		wantUnchecked(t, w.get(salePath("paid")+query)) // another caller's payment looks like a missing one
	})
}
