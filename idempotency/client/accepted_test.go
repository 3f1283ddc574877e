package client_test

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/idempotency/client"
	"github.com/retryproof/retryproof/store/memory"
)

// A handler that starts a job or a saga responds with 202, and every retry would get a replay.
func TestTransport_FinishesOnStoredAccepted(t *testing.T) {
	t.Parallel()
	service, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop"})
	if err != nil {
		t.Fatal(err)
	}

	var requests atomic.Int64
	keys := idempotency.New(service, idempotency.Config{Caller: func(*http.Request) (string, error) {
		requests.Add(1)
		return "ann", nil
	}})
	accept := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusAccepted)
	})
	server := httptest.NewServer(keys.TxMiddleware()(accept))
	defer server.Close()

	transport, err := client.NewTransport(client.Config{})
	if err != nil {
		t.Fatal(err)
	}
	ctx := client.WithIntent(t.Context(), "checkout-42")
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, server.URL, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		t.Fatal(err)
	}
	_ = response.Body.Close()

	if response.StatusCode != http.StatusAccepted || requests.Load() != 1 {
		t.Errorf("got %d after %d requests, want 202 after one", response.StatusCode, requests.Load())
	}
	if pending, err := transport.Pending(ctx); err != nil || len(pending) != 0 {
		t.Errorf("got %d pending intents and %v, want none", len(pending), err)
	}
}
