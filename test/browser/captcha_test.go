//go:build integration

package browser

import (
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
)

func TestSingleUseToken_BeforeMiddlewareSurvivesAnOutageOfItsService(t *testing.T) {
	t.Parallel()
	s := newTokenShop(t)
	middleware, err := s.keys.Middleware("pay", idempotency.External{Repeat: retryproof.Never()})
	if err != nil {
		t.Fatal(err)
	}
	pay := middleware.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := s.client.Transact(r.Context(), s.pay); err != nil {
			t.Error(err)
		}
		w.WriteHeader(http.StatusOK)
	}))

	var recovered atomic.Bool
	s.mux.HandleFunc("POST /payments", func(w http.ResponseWriter, r *http.Request) {
		if !recovered.Swap(true) {
			http.Error(w, "the token cannot be checked", http.StatusUnauthorized)
			return
		}
		s.requireToken(http.StatusUnauthorized, pay).ServeHTTP(w, r)
	})
	p := s.open("")

	p.tapPay("done")
	s.wantPayments(1)
}

// The guide therefore has authorize return the token.
func TestSingleUseToken_InHeadersIsRepeatedUnchanged(t *testing.T) {
	t.Parallel()
	s := newTokenShop(t)
	s.mux.Handle("POST /payments", s.requireToken(http.StatusUnauthorized, s.keyedPayment()))
	p := s.open(`authorize: () => ({}),`)
	p.run(`order.headers = { 'Checkout-Token': 'expired' }`)
	p.tapPay("pending")

	p.run(`order.headers = { 'Checkout-Token': await nextToken() }`)
	p.tapPay("pending")
	s.wantPayments(0)
}
