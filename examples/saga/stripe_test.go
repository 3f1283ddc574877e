package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stripe/stripe-go/v85"

	"github.com/retryproof/retryproof/retrytype"
)

// cardsThatGet returns a client whose every request gets the given response.
func cardsThatGet(t *testing.T, status int, body string) cards {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Stripe-Should-Retry", "false")
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}))
	t.Cleanup(server.Close)

	quiet := &stripe.LeveledLogger{Level: stripe.LevelNull}
	return newCards("sk_test_1", &stripe.BackendConfig{URL: &server.URL, HTTPClient: server.Client(), LeveledLogger: quiet})
}

func isFailure(err error) bool { return retrytype.CodeOf(err) == retrytype.CodeFailed }

func TestFindCharge_UnconfirmedIntentIsNoDecline(t *testing.T) {
	t.Parallel()
	for fields, want := range map[string]bool{
		`"status":"requires_payment_method"`:                                            false,
		`"status":"requires_payment_method","last_payment_error":{"type":"card_error"}`: true,
		`"status":"canceled"`:   true,
		`"status":"unheard_of"`: false,
	} {
		c := cardsThatGet(t, http.StatusOK, `{"data":[{"id":"pi_1","metadata":{"key":"k1"},`+fields+`}]}`)
		if _, err := c.findCharge(t.Context(), "k1", Order{}); err == nil || isFailure(err) != want {
			t.Errorf("%s: got %v, want a Failure: %t", fields, err, want)
		}
	}
}

func TestRefund_FailsOnlyForARejection(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		status     int
		kind, code string
		failure    bool
	}{
		{400, "invalid_request_error", "charge_disputed", true},
		{402, "invalid_request_error", "balance_insufficient", true},
		{402, "card_error", "expired_card", true},
		{404, "invalid_request_error", "", true},
		{422, "invalid_request_error", "unheard_of", true},
		{400, "invalid_request_error", "charge_already_refunded", false},
		{400, "idempotency_error", "", false},
		{409, "invalid_request_error", "idempotency_key_in_use", false},
		{429, "invalid_request_error", "rate_limit", false},
		{500, "api_error", "", false},
	} {
		c := cardsThatGet(t, test.status, fmt.Sprintf(`{"error":{"type":%q,"code":%q}}`, test.kind, test.code))
		if _, err := c.refund(t.Context(), "k1", Order{}); err == nil || isFailure(err) != test.failure {
			t.Errorf("%+v: got %v", test, err)
		}
		if _, err := c.findRefund(t.Context(), "k1", Order{}); err == nil || isFailure(err) {
			t.Errorf("%+v: a read got %v, want an ordinary error", test, err)
		}
	}
}
