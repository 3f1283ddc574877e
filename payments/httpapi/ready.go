package httpapi

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/internal/hops"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// readyEvery is how long the result of GET /readyz is cached. The endpoint is unauthenticated, so
// it must not cause a write per request.
const readyEvery = time.Second

// stalledAfter is how long sending or receiving events must keep failing before GET /readyz reports
// it.
const stalledAfter = 15 * time.Second

type probeResult struct {
	at                       time.Time
	database, claims, events error
}

// ready serves GET /readyz, which reports whether a payment could be recorded and credited now.
// Payments are accepted while the message broker is down, so a load balancer should skip the broker
// check with ?exclude=events.
func (s *Server) ready(r *http.Request) (any, error) {
	exclude := r.URL.Query().Get("exclude")
	if exclude != "" && exclude != "events" {
		return nil, errs.Invalid(`the exclude query parameter must be "events" or absent`)
	}

	now, last := s.deps.Clock.Now(), s.lastProbe.Load()
	if last == nil || now.Sub(last.at) >= readyEvery || now.Before(last.at) {
		last = s.probe(r.Context(), now)
		s.lastProbe.Store(last)
	}

	switch {
	case last.database != nil:
		return nil, retrytype.Reject(retrytype.CodeUnavailable, "the database is not writable", last.database)
	case last.claims != nil:
		return nil, retrytype.Reject(retrytype.CodeUnavailable,
			"the idempotency key store is unavailable or has no quorum", last.claims)
	case last.events != nil && exclude == "":
		return nil, last.events
	}

	err := restore.Checked(r.Context(), s.client)
	if err == nil {
		s.uncheckedSince.Store(nil)
		return map[string]string{"status": "ready"}, nil
	}

	// The database awaits its check for lost commits. A slow check holds back every replica, and a
	// load balancer that dropped them all would also cut off the reads and webhooks that still work.
	// So after stalledAfter, a load balancer's request (the one with exclude) succeeds.
	s.uncheckedSince.CompareAndSwap(nil, &now)
	since := s.uncheckedSince.Load()
	overdue := since != nil && now.Sub(*since) >= stalledAfter
	if exclude != "" && overdue && s.awaitsOnlyCheck(err) {
		return map[string]string{"status": "unchecked"}, nil
	}
	return nil, err
}

// awaitsOnlyCheck reports whether err, an error from restore.Checked, means only that the check for
// lost commits has not finished. It reports false for the two causes that the check cannot fix: another
// database has replaced this one, or this release is unsafe to run.
func (s *Server) awaitsOnlyCheck(err error) bool {
	superseded := s.deps.Superseded != nil && s.deps.Superseded()
	return !superseded && !errors.Is(err, retryproof.ErrUnsafeRelease)
}

// probe checks the database, the flow of events and the idempotency key store for GET /readyz.
func (s *Server) probe(ctx context.Context, now time.Time) *probeResult {
	// The result is shared, so one client's disconnect must not cancel the probe.
	ctx, cancel := s.deps.Clock.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
	defer cancel()

	// Probe with a write, because a read-only database cannot take payments.
	return &probeResult{
		at:       now,
		database: hops.Probe(ctx, s.deps.DB, now),
		events:   s.checkEvents(ctx, now),
		claims:   s.checkClaims(ctx),
	}
}

// checkClaims returns an error if idempotency keys must be claimed in a strongly consistent store
// (Deps.StrongClaims) and that store cannot be read, because no payment can run then. It reads a
// row that does not exist, since even that read needs a quorum.
func (s *Server) checkClaims(ctx context.Context) error {
	if !s.deps.StrongClaims {
		return nil
	}
	_, err := payments.PaymentsTable.Find(ctx, s.deps.KeyStore, store.S("readyz"))
	return err
}

// checkEvents returns an error if this process keeps failing to send events to the queue or to
// receive them from it.
func (s *Server) checkEvents(ctx context.Context, now time.Time) error {
	const impact = "payments are accepted, but crediting them to merchants is delayed: "
	for _, task := range admin.New(s.client).FailingTasks(stalledAfter) {
		if task == "relay" || strings.HasPrefix(task, "consume:") {
			return retrytype.Reject(retrytype.CodeUnavailable, impact+"background task "+task+" keeps failing", nil)
		}
	}
	if !s.system.SendFailed() {
		return nil
	}

	// This process's last send failed, but another process may have sent those events since. So report
	// a problem only if the outbox still has an old event, or cannot be read.
	stats, err := admin.New(s.client).Stats(ctx)
	if err != nil || stats.OutboxEvents > 0 && now.Sub(stats.OldestEventAt) >= stalledAfter {
		return retrytype.Reject(retrytype.CodeUnavailable, impact+"events cannot be sent to the queue", err)
	}
	return nil
}

func (s *Server) healthy(_ *http.Request) (any, error) {
	return map[string]string{"status": "ok"}, nil
}
