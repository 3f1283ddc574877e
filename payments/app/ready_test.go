package app_test

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof/retrytype"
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

	if got := calls.take(); got != "payments.ready list manifests manifest.store payments.ready" {
		t.Errorf("database calls: got %q, want two probes and one check of the release", got)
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

func TestReady_ReportsStalledEvents(t *testing.T) {
	t.Parallel()
	var q *flakyQueue
	w := newWorld(t, func(w *world) {
		q = &flakyQueue{Queue: w.queue, failSend: errors.New("the disk is full")}
		w.deps.Queue = q
	})
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	_, _ = w.system.RelayOnce(t.Context(), 0)
	want(t, w.get("/readyz"), http.StatusOK, "")

	w.clock.Advance(time.Minute)
	want(t, w.get("/readyz"), http.StatusServiceUnavailable, retrytype.CodeUnavailable)
	want(t, w.get("/readyz?exclude=events"), http.StatusOK, "")

	q.failSend = nil
	w.deliver()
	w.clock.Advance(time.Second)
	want(t, w.get("/readyz"), http.StatusOK, "")
}
