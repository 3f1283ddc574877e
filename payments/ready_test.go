package payments_test

import (
	"context"
	"net/http"
	"testing"
	"time"
)

// The endpoint is unauthenticated, so it must not write on every request.
func TestReady_ProbesOncePerSecond(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	system, calls := w.counting()
	w.system = system

	for range 20 {
		want(t, w.get("/readyz"), http.StatusOK, "")
	}

	w.clock.Advance(time.Second)
	want(t, w.get("/readyz"), http.StatusOK, "")

	if got := calls.take(); got != "payments.ready payments.ready" {
		t.Errorf("database calls: got %q, want two probes", got)
	}
}

func TestReady_IgnoresClientDisconnect(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	w.send(request{method: http.MethodGet, path: "/readyz", ctx: gone})
	want(t, w.get("/readyz"), http.StatusOK, "")
}
