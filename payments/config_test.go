package payments_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof/clock"
	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/payments"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

func TestNew_ReportsAllErrors(t *testing.T) {
	t.Parallel()
	_, err := payments.New(
		payments.Deps{},
		payments.Config{PSPWindow: time.Hour, PSPWindowMargin: time.Hour, Workers: -1, InboxRetention: time.Hour,
			ResponseTTL: time.Second, AlertAfter: -1},
	)
	if err == nil {
		t.Fatal("got no error")
	}

	for _, want := range []string{"Deps.DB", "Deps.Queue", "Deps.PSP", "Deps.Authenticate", "PSPWindow", "Workers",
		"InboxRetention", "ResponseTTL", "AlertAfter"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%q is not in: %v", want, err)
		}
	}
}

func TestConfig_ZeroValueIsValid(t *testing.T) {
	t.Parallel()
	if err := (payments.Config{}).Validate(); err != nil {
		t.Error(err)
	}
}

func TestConfig_RejectsUnsafeValues(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]payments.Config{
		"processor key expires during a request":    {PSPWindow: time.Hour + 6*time.Second},
		"negative deadline":                         {Deadline: -time.Second},
		"negative margin":                           {Margin: -time.Second},
		"the response expires before its own lease": {ResponseTTL: 5 * time.Second},
		"no body at all":                            {MaxBody: -1},
		"negative rate":                             {ResolveRate: -1},
	} {
		if err := c.Validate(); err == nil {
			t.Errorf("%s: got no error", name)
		}
	}
	if err := (payments.Config{PSPWindow: time.Hour + 6*time.Second + 1}).Validate(); err != nil {
		t.Errorf("just wide enough: got %v", err)
	}
}

func TestDeps_OptionalFieldsHaveDefaults(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	s, err := payments.New(
		payments.Deps{DB: w.store, Queue: w.queue, PSP: w.psp, Push: w.phones, Authenticate: w.tokens.authenticate},
		payments.Config{},
	)
	if err != nil {
		t.Fatal(err)
	}

	want(t, sendTo(t, s, request{key: keyK1}), 201, "")
}

// Run alone must take a payment with a lost response through recovery to its credit, notification
// and total, and flush the hop counters when it stops.
func TestRun_DrivesAllBackgroundWork(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, func(w *world) { w.deps.Clock = clock.System() })
		w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
		if err := w.phones.AddFault(pushemulator.Fault{Kind: pushemulator.FaultReject}); err != nil {
			t.Fatal(err)
		}

		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- w.system.Run(ctx) }()

		want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
		_ = w.deps.Clock.Sleep(ctx, 20*time.Second) // virtual time
		synctest.Wait()
		want(t, w.send(request{key: keyK1}), http.StatusCreated, "")

		stop()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}

		w.wantBalance(15_000)
		w.wantScreen(1, 1)
		if got := w.getAsOperator("/merchants/m1/totals"); !strings.Contains(got.body, `"total":3000`) {
			t.Errorf("totals: got %s, want 3000", got.body)
		}
		if got := hopsOf(t, w, keyK1)["payment API"].Counts["retries served"]; got != 1 {
			t.Errorf("retries served: got %d, want 1", got)
		}
	})
}

func TestHops_WriteFailureDoesNotAffectPayment(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.deps.DB = failing(w.store, "payments.hops", errDatabase) })
	want(t, w.send(request{key: keyK1}), 201, "")
	if err := w.flushHops(); err == nil {
		t.Error("flush: got no error")
	}

	want(t, w.get("/payments/"+string(idOf("u1", keyK1))+"/hops"), 200, "")
	w.deliver()
	w.wantBalance(15_000)
}
