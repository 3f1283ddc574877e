package payments

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
)

// readyEvery is how long the result of GET /readyz is cached. The endpoint is unauthenticated, so
// it must not cause a write per request.
const readyEvery = time.Second

// readiness is the cached result of the last probe.
type readiness struct {
	mu  sync.Mutex
	at  time.Time
	err error
}

// ready reports whether a payment could be recorded now.
func (s *System) ready(r *http.Request) (any, error) {
	now := s.deps.Clock.Now()
	last := &s.readiness
	last.mu.Lock()
	fresh, err := !last.at.IsZero() && now.Sub(last.at) < readyEvery && !now.Before(last.at), last.err
	last.mu.Unlock()

	if !fresh {
		// The result is shared, so one client's disconnect must not cancel the probe.
		ctx, cancel := s.deps.Clock.WithTimeout(context.WithoutCancel(r.Context()), 2*time.Second)
		defer cancel()

		// Probe with a write, because a read-only database cannot take payments.
		probe := []hopEvent{{paymentID: "readyz", hop: hopLedger, counter: "probes", at: now}}
		err = s.writeHopEvents(ctx, "payments.ready", probe)

		last.mu.Lock()
		last.at, last.err = now, err
		last.mu.Unlock()
	}

	if err != nil {
		return nil, retryproof.Reject(retryproof.CodeUnavailable, "the database is not writable", err)
	}
	return map[string]string{"status": "ready"}, nil
}

func (s *System) healthy(_ *http.Request) (any, error) {
	return map[string]string{"status": "ok"}, nil
}
