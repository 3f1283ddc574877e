package app_test

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// pausing is a clock that simulates a process pause right after the next timeout is set.
type pausing struct {
	*clocktest.Clock
	pause time.Duration
}

func (p *pausing) WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := p.Clock.WithTimeout(ctx, d)
	if p.pause > 0 {
		p.Clock.Advance(p.pause)
		p.pause = 0
	}
	return ctx, cancel
}

// After a pause between the claim and the call, another process may have taken over. If none has,
// the key is freed.
func TestCall_DoesNotStartAfterLeaseExpires(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		pause time.Duration
		calls int
	}{{4900 * time.Millisecond, 1}, {5 * time.Second, 0}, {time.Minute, 0}} {
		t.Run(c.pause.String(), func(t *testing.T) {
			t.Parallel()
			pauseAfterClaim := func(w *world) {
				clock := &pausing{Clock: w.clock}
				deps := w.deps
				deps.Clock = clock
				deps.DB = faultyDB{DB: w.store, after: func(op string) error {
					if op == opBegin {
						clock.pause = c.pause
					}
					return nil
				}}
				w.system = w.process(deps)
			}

			w := newWorld(t)
			pauseAfterClaim(w)
			got := w.send(request{key: keyK1})
			w.wantCalls(c.calls)
			if wanted := map[int]int{0: http.StatusServiceUnavailable, 1: http.StatusCreated}[c.calls]; got.status != wanted {
				t.Errorf("a payment: got %d %s, want %d", got.status, got.body, wanted)
			}
			w = paid(t)
			pauseAfterClaim(w)
			got = w.refund(keyRa, 1000)
			if calls := w.psp.count("refund"); calls != c.calls {
				t.Errorf("refund calls: got %d, want %d", calls, c.calls)
			}
			if wanted := map[int]int{0: http.StatusServiceUnavailable, 1: http.StatusCreated}[c.calls]; got.status != wanted {
				t.Errorf("a refund: got %d %s, want %d", got.status, got.body, wanted)
			}
		})
	}
}

// From one hour before the key may expire at the processor, only a lookup is allowed.
func TestTakeover_RetriesOnlyWithinProcessorWindow(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		after time.Duration
		calls int
	}{{23*time.Hour - time.Second, 2}, {23 * time.Hour, 1}, {24*time.Hour - time.Second, 1}, {25 * time.Hour, 1}} {
		t.Run(c.after.String(), func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			process, die := w.crashable()
			w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
				_, _ = next(ctx, r)
				die()
				return psp.Charge{}, nil
			})
			dies(w, func() { sendTo(t, process, request{key: keyK1}) })
			w.psp.set(nil)
			w.clock.Advance(c.after)
			w.send(request{key: keyK1})
			w.wantCalls(c.calls)
			w.resolveFor(time.Hour)
			w.wantCharges(1)
			w.wantState(keyK1, retrytype.StateSucceeded)

			w = crashedAfterRefund(t)
			w.clock.Advance(c.after)
			w.refund(keyRa, 1000)
			if got := w.psp.count("refund"); got != c.calls {
				t.Errorf("refund calls: got %d, want %d", got, c.calls)
			}
			w.resolveFor(time.Hour)
			w.wantProcessorRefunded(1000)
			w.wantRefunds(1000, map[retrytype.State]int64{retrytype.StateSucceeded: 1})
		})
	}
}

// crashedAfterRefund returns a world whose process crashed after the processor refunded 1,000 for
// keyRa.
func crashedAfterRefund(t *testing.T) *world {
	t.Helper()
	w := paid(t)
	w.psp.setRefund(func(ctx context.Context, r psp.RefundRequest, next refunding) (psp.Refund, error) {
		_, _ = next(ctx, r)
		panic(crash{})
	})
	deps := w.deps
	deps.DB = faultyDB{DB: w.store, before: func(op string) error {
		if op == opTransition {
			return retrytype.Reject(retrytype.CodeUnavailable, "this process is dead", nil)
		}
		return nil
	}}
	process := w.process(deps)
	dies(w, func() { sendTo(t, process, request{path: refundsPath(), key: keyRa, body: `{"amount":1000}`}) })
	w.psp.setRefund(nil)
	return w
}

// "Already refunded" may be the result of the crashed owner's call.
func TestRefund_RejectionAfterTakeoverIsNotFailure(t *testing.T) {
	t.Parallel()
	for name, rejection := range map[string]error{
		"permanent": retrytype.Reject(retrytype.CodePermanent, "charge_already_refunded", nil),
		"temporary": retrytype.Reject(retrytype.CodeUnavailable, "the processor cannot be reached", nil),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := crashedAfterRefund(t)
			w.clock.Advance(7 * time.Second)
			w.psp.setRefund(func(context.Context, psp.RefundRequest, refunding) (psp.Refund, error) {
				return psp.Refund{}, rejection
			})
			want(t, w.refund(keyRa, 1000), http.StatusAccepted, "")
			w.wantRefunds(1000, map[retrytype.State]int64{retrytype.StateUnknown: 1})
			w.psp.setRefund(nil)
			w.resolveFor(time.Hour)
			w.wantRefunds(1000, map[retrytype.State]int64{retrytype.StateSucceeded: 1})
			w.wantProcessorRefunded(1000)
		})
	}
}
