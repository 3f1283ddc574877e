package stripe_test

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"github.com/retryproof/retryproof/payments/psp/stripe"
)

// Since API version 2023-08-16, confirming without payment_method_types requires a return_url.
func TestCharge_SendsExplicitPaymentMethodTypes(t *testing.T) {
	t.Parallel()
	forms := make(chan url.Values, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = r.ParseForm()
		forms <- r.PostForm
		w.WriteHeader(http.StatusBadRequest)
	}))
	defer server.Close()

	client, err := stripe.New(stripe.Config{BaseURL: server.URL, APIKey: apiKey})
	if err != nil {
		t.Fatal(err)
	}

	_, _ = client.Charge(t.Context(), request("k"))

	form := <-forms
	if form.Get("payment_method_types[0]") != "card" || form.Has("automatic_payment_methods[enabled]") {
		t.Errorf("got parameters %v, want payment_method_types and no automatic_payment_methods", form)
	}
}
