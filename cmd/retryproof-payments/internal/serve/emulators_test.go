package serve

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/payments/psp/stripe"
	"github.com/retryproof/retryproof/retrytype"
)

func TestEmulator_RejectsRequestsWhileLoading(t *testing.T) {
	t.Parallel()
	read := make(chan error)
	c := startLoader(t.Context(), func(ctx context.Context) (string, error) {
		select {
		case err := <-read:
			return "hello", err
		case <-ctx.Done():
			return "", ctx.Err()
		}
	})

	serving := func(fallback http.HandlerFunc) http.Handler {
		return c.handler(func(text string) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(text)) })
		}, fallback)
	}

	get := func(h http.Handler) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
		return w
	}

	over, cancel := context.WithCancel(t.Context())
	cancel()
	if err := c.wait(over); err != nil {
		t.Errorf("got %v, want nil", err)
	}

	ours, theirs := serving(stillLoading), serving(stillLoadingStripe)
	if got := get(ours); got.Code != http.StatusServiceUnavailable || got.Header().Get("Retry-After") == "" {
		t.Errorf("got %d %v, want 503 with Retry-After", got.Code, got.Header())
	}
	if got := get(theirs); got.Code != http.StatusTooManyRequests || !json.Valid(got.Body.Bytes()) {
		t.Errorf("got %d %s, want Stripe's 429", got.Code, got.Body)
	}

	read <- nil
	if err := c.wait(t.Context()); err != nil {
		t.Error(err)
	}
	if got := get(ours); got.Code != http.StatusOK || got.Body.String() != "hello" {
		t.Errorf("got %d %s, want 200 after loading", got.Code, got.Body)
	}
	if err := c.stop(); err != nil {
		t.Error(err)
	}

	broken := startLoader(t.Context(),
		func(context.Context) (string, error) { return "", errors.New("a broken record") })
	if err := broken.wait(t.Context()); err == nil {
		t.Error("a broken file: got no error")
	}
	if broken.loaded() {
		t.Error("a broken file: reported as loaded")
	}

	if err := broken.stop(); err != nil {
		t.Error(err)
	}
}

// The 429 from a loading emulator must be NotDone, which releases the idempotency key.
func TestEmulator_LoadingIsNotDone(t *testing.T) {
	t.Parallel()
	s := httptest.NewServer(http.HandlerFunc(stillLoadingStripe))
	t.Cleanup(s.Close)
	client, err := stripe.New(stripe.Config{BaseURL: s.URL, APIKey: "sk_test_1"})
	if err != nil {
		t.Fatal(err)
	}

	_, err = client.Charge(t.Context(), psp.ChargeRequest{
		Key:       "k",
		Reference: "r",
		Amount:    5,
		Currency:  "USD",
		Method:    "pm_1",
	})
	if got := retrytype.OutcomeOf(err); err == nil || got != retrytype.NotDone {
		t.Errorf("got %v (%v), want NotDone", got, err)
	}
}

func TestEmulators_ShareStartupWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &service{emulators: emulators{
			core:   &loader[*pspemulator.Core]{},
			phones: &loader[*pushemulator.Emulator]{},
		}} // never ready
		began := time.Now()
		if err := s.awaitEmulators(t.Context()); err != nil || time.Since(began) != loadTimeout {
			t.Errorf("got %v after %v, want nil after %v", err, time.Since(began), loadTimeout)
		}
	})
}
