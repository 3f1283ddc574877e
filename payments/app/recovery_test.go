package app_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

// traffic is a clock that sends payments at a fixed interval while its caller sleeps.
type traffic struct {
	*clocktest.Clock
	every time.Duration
	next  time.Time
	pay   func()
	live  bool // a buyer's request runs
}

func (c *traffic) Sleep(ctx context.Context, d time.Duration) error {
	for until := c.Now().Add(d); !c.live && c.pay != nil && !c.next.After(until); {
		if err := c.Clock.Sleep(ctx, c.next.Sub(c.Now())); err != nil {
			return err
		}
		d = until.Sub(c.Now())
		c.next = c.next.Add(c.every)
		c.live = true
		c.pay()
		c.live = false
	}
	return c.Clock.Sleep(ctx, d)
}

// outage records the requests made during a processor outage.
type outage struct {
	w        *world
	clock    *traffic
	down     bool
	paid     int
	statuses map[int]int
	// live counts calls made by buyers' requests; recoveries holds the times of recovery's calls.
	live, calls int
	recoveries  []time.Time
}

func newOutage(t *testing.T) *outage {
	h := &outage{statuses: map[int]int{}}
	h.w = newWorld(t, func(w *world) {
		h.clock = &traffic{Clock: w.clock, every: 4 * time.Second, next: w.clock.Now()}
		w.deps.Clock = h.clock
	})
	h.clock.pay = func() {
		h.paid++
		name := fmt.Sprintf("order-%d", h.paid)
		h.statuses[h.w.send(request{key: name, body: strings.Replace(order(3000), `"42"`, `"`+name+`"`, 1)}).status]++
	}

	h.w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		if h.calls++; h.clock.live {
			h.live++
		} else {
			h.recoveries = append(h.recoveries, h.clock.Now())
		}
		switch {
		case !h.down:
			return next(ctx, r)
		case h.calls%2 == 0: // the charge succeeds and its response is lost
			_, _ = next(ctx, r)
		}
		return psp.Charge{}, errNoResponse
	})
	return h
}

// pass advances time, running recovery twice a second, and counts the statuses that buyers
// received.
func (h *outage) pass(d time.Duration) map[int]int {
	h.w.t.Helper()
	h.statuses = map[int]int{}
	for until := h.clock.Now().Add(d); h.clock.Now().Before(until); {
		if _, err := h.w.system.ResolveOnce(h.w.t.Context()); err != nil {
			h.w.t.Fatal(err)
		}
		if err := h.clock.Sleep(h.w.t.Context(), 500*time.Millisecond); err != nil {
			h.w.t.Fatal(err)
		}
		if h.paid%100 == 0 {
			if a := h.w.audit(); a.ByState[retrytype.StateFailed]+a.ByState[retrytype.StateVoid] != 0 {
				h.w.t.Fatalf("at %v: got %v, want nothing guessed", h.clock.Now(), a.ByState)
			}
		}
	}
	return h.statuses
}

// During the outage, recovery keeps to its rate limit, guesses no outcome and delays no buyer.
// Afterwards every payment succeeds with one charge.
func TestRecovery_HourLongProcessorOutage(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it simulates two hours of payments; set -short=false")
	}

	h := newOutage(t)
	w := h.w
	if got := h.pass(5 * time.Minute); got[http.StatusCreated] != h.paid {
		t.Errorf("before: got %v of %d, want all 201", got, h.paid)
	}

	h.down = true
	if err := w.core.AddFaults(
		pspemulator.Fault{Operation: pspemulator.OperationSearch, Do: pspemulator.LoseRequest, Always: true},
	); err != nil {
		t.Fatal(err)
	}

	before := h.paid
	if got := h.pass(time.Hour); got[http.StatusAccepted] != h.paid-before || len(got) != 1 {
		t.Errorf("during: got %v of %d, want all 202", got, h.paid-before)
	}
	if n := h.paid - before; n < 895 || n > 905 {
		t.Errorf("during: %d buyers paid, want 900: they waited for recovery", n)
	}

	// The open breaker allows one retry in two seconds, and a first attempt at each new payment.
	if a := w.audit(); a.ByState[retrytype.StateUnknown] != int64(h.paid-before) || len(h.recoveries) < 2600 || len(h.recoveries) > 2800 {
		t.Errorf("got %v after %d recovery attempts, want every payment of the hour UNKNOWN and 2,700 attempts", a.ByState, len(h.recoveries))
	}

	h.down = false
	w.core.ClearFaults()
	before = h.paid
	if got := h.pass(time.Hour); got[http.StatusCreated] != h.paid-before || len(got) != 1 {
		t.Errorf("after: got %v of %d, want all 201 immediately", got, h.paid-before)
	}

	h.checkRate(t)
	if h.live != h.paid {
		t.Errorf("buyers' calls: got %d, want one for each of %d payments", h.live, h.paid)
	}
	if a := w.audit(); a.ByState[retrytype.StateSucceeded] != int64(h.paid) || len(a.ByState) != 1 {
		t.Errorf("got %v, want %d SUCCEEDED", a.ByState, h.paid)
	}

	w.wantCharges(h.paid)
	w.deliver()
	w.wantBalance(12_000 + int64(h.paid)*3000)
}

// checkRate verifies that all recovery attempts are at least 200 ms apart.
func (h *outage) checkRate(t *testing.T) {
	t.Helper()
	for i := 1; i < len(h.recoveries); i++ {
		if gap := h.recoveries[i].Sub(h.recoveries[i-1]); gap < 200*time.Millisecond {
			t.Errorf("attempt %d came %v after another, want 200ms", i, gap)
			return
		}
	}
}

// The processor replays the stored decline when recovery retries with the same key. That has no
// refund ID, so it counts once the search has had time to show a refund and does not.
func TestRefund_LostDeclineIsRecovered(t *testing.T) {
	t.Parallel()
	w := paid(t)
	w.refundFault(pspemulator.Fault{Do: pspemulator.Decline})
	w.refundFault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.refund(keyRa, 1000), http.StatusAccepted, "")
	w.wantRefunds(1000, map[retrytype.State]int64{retrytype.StateUnknown: 1})
	w.recoverFor(3 * time.Minute)
	w.wantRefunds(0, map[retrytype.State]int64{retrytype.StateFailed: 1})
	if got := w.shownRefunds().Refunds[0]; got.State != "FAILED" || got.FailureCode != "charge_disputed" {
		t.Errorf("got %+v, want FAILED with the processor's reason", got)
	}

	want(t, w.refund(keyRa, 1000), http.StatusPaymentRequired, "")
	want(t, w.refund("another-key", 3000), http.StatusCreated, "") // nothing is reserved
	w.wantProcessorRefunded(3000)
	w.wantMetric("retryproof_unknown_alerts_total ", 0)
}

// Without any response, the operation raises an alert and stays UNKNOWN: a timeout is not evidence.
func TestRecovery_AlertsWithinAnHour(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it simulates 83 hours of recovery; set -short=false")
	}

	for name, open := range map[string]func(*world){
		"refund": func(w *world) {
			w.psp.setRefund(func(context.Context, psp.RefundRequest, refunding) (psp.Refund, error) {
				return psp.Refund{}, context.DeadlineExceeded
			})
			want(t, w.refund(keyRa, 1000), http.StatusAccepted, "")
		},
		"charge": func(w *world) {
			w.psp.set(func(context.Context, psp.ChargeRequest, charging) (psp.Charge, error) {
				return psp.Charge{}, context.DeadlineExceeded
			})
			want(t, w.send(request{key: keyK2, ownOrder: true}), http.StatusAccepted, "")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := paid(t)
			open(w)
			before := w.clock.Now()
			for w.log.lines(logDelayed) == 0 && w.clock.Now().Sub(before) < 83*time.Hour {
				w.resolveFor(time.Minute)
			}
			if after := w.clock.Now().Sub(before); after < 5*time.Minute || after > time.Hour {
				t.Errorf("alerted after %v, want between 5 minutes and 1 hour", after)
			}
			w.resolveFor(83 * time.Hour)                        // past the processor's idempotency window
			w.wantMetric("retryproof_unknown_alerts_total ", 2) // the second asks for an operator
			if a := w.audit(); a.RefundsByState[retrytype.StateUnknown]+a.ByState[retrytype.StateUnknown] != 1 {
				t.Errorf("got %+v, want it open", a)
			}
		})
	}
}
