package app_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/iotest"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

// alertHook calls then when the next conflict is counted.
type alertHook struct {
	*counts
	then func()
}

func (m *alertHook) Add(name string, n float64, labels ...string) {
	m.counts.Add(name, n, labels...)
	if then := m.then; then != nil && name == "retryproof_psp_conflicts_total" {
		m.then = nil
		then()
	}
}

// contradicted returns a world with an UNKNOWN payment of 3,000, and a webhook that reports 2,900.
func contradicted(t *testing.T) (*world, *alertHook, []byte) {
	t.Helper()
	m := &alertHook{}
	w := newWorld(t, withOperators, func(w *world) { m.counts = w.seen; w.deps.Metrics = m })
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	return w, m, edited(t, w.webhooks()[0], `"amount":3000`, `"amount":2900`)
}

func TestConflict_ConcurrentDeliveriesAlertOnce(t *testing.T) {
	t.Parallel()
	for _, other := range []string{"the same message", "another message"} {
		t.Run(other, func(t *testing.T) {
			t.Parallel()
			w, m, wrong := contradicted(t)
			second := wrong
			if other != "the same message" {
				second = edited(t, wrong, eventID(t, wrong), "evt_10")
			}
			m.then = func() {
				w.clock.Advance(time.Millisecond)
				want(t, w.post(second), http.StatusOK, "")
			}
			wantWebhook(t, w.post(wrong), "conflict")
			w.wantAlertedConflict()
			for _, again := range [][]byte{second, wrong} {
				wantWebhook(t, w.post(again), "duplicate")
			}
			w.wantAlertedConflict()
			w.wantState(keyK1, retrytype.StateUnknown)
		})
	}
}

func TestConflict_SurvivesCrashBeforeAlert(t *testing.T) {
	t.Parallel()
	w, _, wrong := contradicted(t)
	deps, healthy := w.deps, w.system
	deps.Metrics = payments.Metrics(&dying{counts: w.seen})
	w.system = w.process(deps)
	func() {
		defer func() {
			if recover() == nil {
				t.Error("the process did not crash")
			}
		}()
		w.post(wrong)
	}()
	w.wantConflicts(1)
	w.system = healthy
	wantWebhook(t, w.post(wrong), "duplicate")

	// The log line is lost, but the conflict committed with its evidence and feeds the gauge.
	if got := listed[admin.Conflict](w, "conflicts"); len(got) != 1 {
		t.Errorf("got %+v, want one open conflict", got)
	}
	if stats, err := admin.New(w.system.Client()).Stats(t.Context()); err != nil || stats.Conflicts != 1 {
		t.Errorf("got %+v, %v, want one conflict", stats, err)
	}
}

// dying crashes the process when a conflict is counted.
type dying struct{ *counts }

func (m *dying) Add(name string, n float64, labels ...string) {
	if name == "retryproof_psp_conflicts_total" {
		panic("killed")
	}

	m.counts.Add(name, n, labels...)
}

// The event ID was first recorded with a payload that had no conflict.
func TestConflict_RecordedForDuplicateEventID(t *testing.T) {
	t.Parallel()
	w, _, wrong := contradicted(t)
	wantWebhook(t, w.post(edited(t, wrong, `"amount":2900`, `"amount":3000`)), "applied")
	for range 2 {
		wantWebhook(t, w.post(wrong), "duplicate")
		w.wantAlertedConflict()
	}
}

func TestConflict_PaymentFailsDuringWebhook(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	payload, healthy := w.webhooks()[0], w.system
	w.clock.Advance(searchWait)
	deps, raced := w.deps, false
	deps.DB = faultyDB{DB: w.store, before: func(op string) error {
		if op == opTransition && !raced {
			raced = true
			w.system = healthy
			w.failWrongly()
		}
		return nil
	}}
	w.system = w.process(deps)
	wantWebhook(t, w.post(payload), "conflict")
	if !raced {
		t.Error("nothing came in between")
	}

	w.wantState(keyK1, retrytype.StateFailed)
	w.wantAlertedConflict()
	w.wantOutbox(1) // payment.failed
}

func TestWebhook_UnknownPaymentAlertsOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	if _, err := w.psp.Client.Charge(
		t.Context(),
		psp.ChargeRequest{Key: "k", Reference: idOne.Name("pay_elsewhere"), Amount: 500, Currency: "USD", Method: "pm_1"},
	); err != nil {
		t.Fatal(err)
	}

	payload := w.webhooks()[0]
	for range 3 {
		want(t, w.post(payload), http.StatusServiceUnavailable, retrytype.CodeUnavailable)
		w.wantMetric("retryproof_psp_conflicts_total ", 1)
	}
	if got := w.log.lines(logConflict); got != 1 {
		t.Errorf("alerts: got %d, want 1", got)
	}
}

// An event can precede its payment after a restore from backup.
func TestWebhook_EarlyEventAppliesOnRedelivery(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	id := refOf("u1", keyK1)
	if _, err := w.psp.Client.Charge(
		t.Context(),
		psp.ChargeRequest{Key: idOne.ProviderKey(idOf("u1", keyK1), retrytype.KeyCompact), Reference: id, Amount: 3000, Currency: "USD", Method: "pm_1"},
	); err != nil {
		t.Fatal(err)
	}

	payload := w.webhooks()[0]
	want(t, w.post(payload), http.StatusServiceUnavailable, retrytype.CodeUnavailable)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	wantWebhook(t, w.post(payload), "applied")
	w.wantState(keyK1, retrytype.StateSucceeded)
}

func TestWebhook_SignedButMalformedReturns400(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	unreadable := []string{`[`, `{"id":"evt_1","type":"refund.created","created":1,"data":{"object":{}}}`}
	for _, payload := range unreadable {
		want(t, w.post([]byte(payload)), http.StatusBadRequest, retrytype.CodeInvalid)
	}

	w.wantMetric("retryproof_webhooks_total result=malformed", float64(len(unreadable)))
	w.wantMetric("retryproof_webhooks_total result=rejected", 0)
	if got := w.log.lines("level=ERROR"); got != len(unreadable) {
		t.Errorf("log: got %d lines, want one for each", got)
	}

	// IDs that cannot be stored must not cause an error, or the event would be redelivered for days.
	odd := `{"id":"evt_\u0000","type":"payment_intent.succeeded","created":1,"data":{"object":{"id":"pi_1","status":"succeeded","metadata":{"payment_id":"pay_\u0000"}}}}`
	want(t, w.post([]byte(odd)), http.StatusNoContent, "")
}

func TestWebhook_TruncatedBodyIsInvalid(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	rec := httptest.NewRecorder()
	w.system.Handler().
		ServeHTTP(rec, httptest.NewRequest(http.MethodPost, "/webhooks/psp", iotest.ErrReader(io.ErrUnexpectedEOF)))
	want(t, read(t, rec.Result()), http.StatusBadRequest, retrytype.CodeInvalid)
}
