package app_test

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// slowCommits drops the connection during each claim and commits the claims when land is called.
type slowCommits struct {
	store.DB
	slow    bool
	pending []func()
}

func (s *slowCommits) Update(ctx context.Context, op store.Op) error {
	if !s.slow || op.Name != opBegin {
		return s.DB.Update(ctx, op)
	}

	s.pending = append(s.pending, func() { _ = s.DB.Update(context.Background(), op) })
	return errors.New("connection reset")
}

func (s *slowCommits) land() {
	for _, commit := range s.pending {
		commit()
	}

	s.slow, s.pending = false, nil
}

// wantNotKnown checks for an unknown outcome that tells the client when to retry.
func wantNotKnown(t *testing.T, got response) {
	t.Helper()
	want(t, got, http.StatusServiceUnavailable, retrytype.CodeUnknown)
	if got.header.Get("Retry-After") == "" {
		t.Errorf("got %s without Retry-After", got.body)
	}
}

// The release fences the delayed claim, so recovery charges nothing.
func TestPayment_LateClaimCommitChargesOnlyOnRetry(t *testing.T) {
	t.Parallel()
	slow := &slowCommits{slow: true}
	w := newWorld(t, func(w *world) { slow.DB, w.deps.DB = w.store, slow })
	wantNotKnown(t, w.send(request{key: keyK1}))
	slow.land()
	w.clock.Advance(time.Minute)
	w.resolve(0)
	w.wantCharges(0)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.wantCharges(1)
}

func TestRefund_LateClaimCommitRefundsOnlyOnRetry(t *testing.T) {
	t.Parallel()
	slow := &slowCommits{}
	w := paid(t, func(w *world) { slow.DB, w.deps.DB = w.store, slow })
	slow.slow = true
	wantNotKnown(t, w.refund(keyRa, 1000))
	slow.land()
	w.clock.Advance(time.Minute)
	w.resolve(0)
	w.wantProcessorRefunded(0)
	want(t, w.refund(keyRa, 1000), http.StatusCreated, "")
	w.wantProcessorRefunded(1000)
}

func TestPayment_PastDeadlineIsNeverCharged(t *testing.T) {
	t.Parallel()
	for age, charges := range map[time.Duration]int{5*time.Second - time.Microsecond: 1, 5 * time.Second: 0, 5*time.Second + time.Microsecond: 0} {
		w := newWorld(t, func(w *world) {
			w.config.API.Arrived = func(*http.Request) time.Time { return w.clock.Now().Add(-age) }
		})
		if got := w.send(request{key: keyK1}); (got.status == http.StatusCreated) != (charges == 1) {
			t.Errorf("%v: got %d %s, want %d charges", age, got.status, got.body, charges)
		}
		w.clock.Advance(time.Minute)
		w.resolve(0)
		w.wantCharges(charges)
	}
}
