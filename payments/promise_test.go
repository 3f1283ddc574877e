package payments_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
)

// slowCommits loses the answers of claims and commits them when land is called.
type slowCommits struct {
	effect.Store
	slow    bool
	pending []func()
}

func (s *slowCommits) Begin(ctx context.Context, b effect.BeginParams) (effect.Seen, error) {
	if !s.slow {
		return s.Store.Begin(ctx, b)
	}
	s.pending = append(s.pending, func() { _, _ = s.Store.Begin(context.Background(), b) })
	return effect.Seen{}, errors.New("connection reset")
}

func (s *slowCommits) land() {
	for _, commit := range s.pending {
		commit()
	}
	s.slow, s.pending = false, nil
}

// wantNotKnown wants an answer that keeps the key and promises nothing.
func wantNotKnown(t *testing.T, got answer) {
	t.Helper()
	want(t, got, http.StatusServiceUnavailable, retryproof.CodeUnknown)
	if strings.Contains(got.body, "nothing ran") || got.header.Get("Retry-After") == "" {
		t.Errorf("got %s, want that it is not known yet, and when to come again", got.body)
	}
}

// case 57: whoever was told no is not charged by the sweep; whoever asks again pays once.
func TestAPaymentWhoseClaimIsCommittedLateIsChargedOnceAndOnlyWhenAskedAgain(t *testing.T) {
	t.Parallel()
	slow := &slowCommits{slow: true}
	w := newWorld(t, func(w *world) { slow.Store, w.deps.Store.Effects = w.deps.Store.Effects, slow })
	wantNotKnown(t, w.send(ask{key: keyK1}))
	slow.land()
	w.clock.Advance(time.Minute)
	w.resolve(0)
	w.wantCharges(0)
	want(t, w.send(ask{key: keyK1}), http.StatusCreated, "")
	w.wantCharges(1)
}

// case 57
func TestARefundWhoseClaimIsCommittedLateIsMadeOnceAndOnlyWhenAskedAgain(t *testing.T) {
	t.Parallel()
	slow := &slowCommits{}
	w := paid(t, func(w *world) { slow.Store, w.deps.Store.Refunds = w.deps.Store.Refunds, slow })
	slow.slow = true
	wantNotKnown(t, w.refund(keyRa, 1000))
	slow.land()
	w.clock.Advance(time.Minute)
	w.resolve(0)
	w.wantRefundedThere(0)
	want(t, w.refund(keyRa, 1000), http.StatusCreated, "")
	w.wantRefundedThere(1000)
}

// case 69: a stamp of 5 s ago is too late, and charges nobody later either.
func TestAPaymentThatArrivedADeadlineAgoIsNotCharged(t *testing.T) {
	t.Parallel()
	for age, charges := range map[time.Duration]int{5*time.Second - time.Microsecond: 1, 5 * time.Second: 0, 5*time.Second + time.Microsecond: 0} {
		w := newWorld(t, func(w *world) {
			w.deps.Arrived = func(*http.Request) time.Time { return w.clock.Now().Add(-age) }
		})
		if got := w.send(ask{key: keyK1}); (got.status == http.StatusCreated) != (charges == 1) {
			t.Errorf("%v: got %d %s, want %d charges", age, got.status, got.body, charges)
		}
		w.clock.Advance(time.Minute)
		w.resolve(0)
		w.wantCharges(charges)
	}
}
