package app_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

// edited returns a webhook payload with the given old and new string pairs replaced.
func edited(t *testing.T, payload []byte, fromTo ...string) []byte {
	t.Helper()
	for i := 0; i < len(fromTo); i += 2 {
		changed := bytes.ReplaceAll(payload, []byte(fromTo[i]), []byte(fromTo[i+1]))
		if bytes.Equal(changed, payload) {
			t.Fatalf("%s is not in %s", fromTo[i], payload)
		}
		payload = changed
	}
	return payload
}

func eventID(t *testing.T, payload []byte) string {
	t.Helper()
	_, rest, _ := bytes.Cut(payload, []byte(`"id":"`))
	id, _, ok := bytes.Cut(rest, []byte(`"`))
	if !ok {
		t.Fatalf("no id in %s", payload)
	}
	return string(id)
}

func (w *world) wantConflicts(want int) []admin.Evidence {
	w.t.Helper()
	var conflicts []admin.Evidence
	for _, e := range w.evidence(idOf("u1", keyK1)) {
		if e.Kind == "conflict" {
			conflicts = append(conflicts, e)
		}
		if strings.Contains(e.Actor+e.Detail, keyK1) || strings.Contains(e.Actor+e.Detail, "t-u1") {
			w.t.Errorf("evidence holds a key: %+v", e)
		}
	}
	if len(conflicts) != want {
		w.t.Errorf("conflicts: got %+v, want %d", conflicts, want)
	}
	return conflicts
}

// A webhook reports 2,900 for a payment of 3,000 and is delivered twice. The payment must not
// change, and there must be one conflict and one alert.
func TestConflict_RecordedOnceInEveryState(t *testing.T) {
	t.Parallel()
	for _, state := range []retrytype.State{retrytype.StateUnknown, retrytype.StateSucceeded, retrytype.StateFailed} {
		t.Run(string(state), func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, withOperators)
			w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
			want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
			payload := w.webhooks()[0]
			if state == retrytype.StateSucceeded {
				wantAction(t, w.resolveManually("", "SUCCEEDED", chargeID(t, w), "seen"), admin.Done)
			}
			if state == retrytype.StateFailed {
				w.clock.Advance(searchWait)
				w.failWrongly()
			}
			evt9 := edited(t, payload, eventID(t, payload), "evt_9", `"amount":3000`, `"amount":2900`)
			before, balance := w.audit(), w.audit().OutboxWaiting
			wantWebhook(t, w.post(evt9), "conflict")
			wantWebhook(t, w.post(evt9), "duplicate")
			// A different event with the same content is the same conflict.
			wantWebhook(t, w.post(edited(t, evt9, "evt_9", "evt_10")), "conflict")
			w.wantState(keyK1, state)
			e := w.wantConflicts(1)[0]
			if e.Actor != "webhook-evt_9" || !strings.Contains(e.Detail, chargeID(t, w)) {
				t.Errorf("got %+v, want the actor and the charge", e)
			}
			w.wantMetric("retryproof_psp_conflicts_total ", 1)
			if got := w.log.lines(logConflict); got != 1 {
				t.Errorf("alerts: got %d, want 1", got)
			}
			if after := w.audit(); fmt.Sprint(after) != fmt.Sprint(before) || after.OutboxWaiting != balance {
				t.Errorf("got %+v, want %+v", after, before)
			}
		})
	}
}

func chargeID(t *testing.T, w *world) string {
	t.Helper()
	found, err := w.psp.Client.Find(t.Context(), refOf("u1", keyK1))
	if err != nil || len(found) != 1 {
		t.Fatalf("got %+v, %v, want one charge", found, err)
	}
	return found[0].ID
}

func TestConflict_SecondOneIsRecordedSeparately(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	payload := w.webhooks()[0]
	wantWebhook(t, w.post(edited(t, payload, eventID(t, payload), "evt_9", `"amount":3000`, `"amount":2900`)), "conflict")
	w.clock.Advance(searchWait)
	w.failWrongly()
	wantWebhook(t, w.post(payload), "conflict") // succeeded at the processor, FAILED locally
	w.wantConflicts(2)
	w.wantMetric("retryproof_psp_conflicts_total ", 2)
	if got := w.log.lines(logConflict); got != 2 {
		t.Errorf("alerts: got %d, want 2", got)
	}

	w.wantState(keyK1, retrytype.StateFailed)
	w.wantOutbox(1) // payment.failed
}

func TestConflict_UnexpectedSuccess(t *testing.T) {
	t.Parallel()
	t.Run("voided", func(t *testing.T) {
		t.Parallel()
		w := newWorld(t)
		wantBodyState(t, w.resolveKey(keyK1), http.StatusOK, "VOID")
		if _, err := w.psp.Client.Charge(
			t.Context(),
			psp.ChargeRequest{Key: "k", Reference: refOf("u1", keyK1), Amount: 3000, Currency: "USD", Method: "pm_1"},
		); err != nil {
			t.Fatal(err)
		}
		wantWebhook(t, w.post(w.webhooks()[0]), "conflict")
		if e := w.wantConflicts(1); !strings.Contains(e[0].Detail, "VOID") {
			t.Errorf("got %+v", e)
		}
		w.wantState(keyK1, retrytype.StateVoid)
	})
	t.Run("another charge", func(t *testing.T) {
		t.Parallel()
		w := paid(t)
		if _, err := w.psp.Client.Charge(
			t.Context(),
			psp.ChargeRequest{Key: "k", Reference: refOf("u1", keyK1), Amount: 3000, Currency: "USD", Method: "pm_1"},
		); err != nil {
			t.Fatal(err)
		}
		wantWebhook(t, w.post(w.webhooks()[0]), "conflict")
		w.wantConflicts(1)
		w.wantMetric("retryproof_psp_conflicts_total ", 1)
	})
}

func TestConflict_SurvivesLostCommitAck(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	payload := w.webhooks()[0]
	wrong := edited(t, payload, `"amount":3000`, `"amount":2900`)
	lost := 1
	deps := w.deps
	deps.DB = faultyDB{DB: w.store, after: func(op string) error {
		if op == opTransition && lost > 0 {
			lost--
			return errors.New("connection reset after COMMIT")
		}
		return nil
	}}
	healthy := w.system
	w.system = w.process(deps)
	if got := w.post(wrong); got.status/100 != 2 {
		t.Errorf("got %d %s, want 2xx", got.status, got.body)
	}

	w.wantConflicts(1)
	w.wantMetric("retryproof_psp_conflicts_total ", 1)
	w.system = healthy
	wantWebhook(t, w.post(wrong), "duplicate")
	w.wantMetric("retryproof_psp_conflicts_total ", 1)
}

// Both charges remain, and the later payment gets a conflict that names the first.
func TestDuplicateOrder_FlaggedOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withoutOrderGuard)
	const keyK5 = "0192f0c4-5b7e-7c1a-9d3e-2f4b8a6c1e11"
	want(t, w.send(request{key: keyK5}), http.StatusCreated, "")
	w.clock.Advance(time.Second)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	for _, other := range []request{ // none of these is a duplicate
		{key: "other-order", body: strings.Replace(order(3000), `"42"`, `"43"`, 1)},
		{key: "other-merchant", body: strings.Replace(order(3000), `"m1"`, `"m2"`, 1)},
		{key: "other-buyer", token: "t-u2"},
	} {
		want(t, w.send(other), http.StatusCreated, "")
	}

	w.deliver()
	w.clock.Advance(time.Hour)
	w.deliver()
	w.wantMetric("retryproof_duplicate_orders_total ", 1)
	if got := w.log.lines(logConflict); got != 1 {
		t.Errorf("alerts: got %d, want 1", got)
	}
	if e := w.wantConflicts(
		1,
	); len(e) == 1 &&
		(!strings.Contains(e[0].Detail, string(idOf("u1", keyK5))) || e[0].Actor != "ledger") {
		t.Errorf("got %+v, want the first payment named", e)
	}

	w.wantCharges(5)
	want(t, w.refundAll(), http.StatusCreated, "") // a refund corrects it
}

func TestDuplicateOrder_FoundAmongManyAttempts(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withoutOrderGuard, func(w *world) { w.config.MaxDeclines = -1 })
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "") // succeeds last, so it is the duplicate
	w.clock.Advance(time.Millisecond)
	for i := range 120 {
		w.fault(pspemulator.Fault{Do: pspemulator.Decline})
		want(t, w.send(request{key: fmt.Sprintf("declined-%d", i)}), http.StatusPaymentRequired, "")
		w.clock.Advance(time.Millisecond)
	}

	want(t, w.send(request{key: "last"}), http.StatusCreated, "")
	w.deliver()
	w.wantMetric("retryproof_duplicate_orders_total ", 0)
	w.resolve(1)
	w.deliver()
	w.wantMetric("retryproof_duplicate_orders_total ", 1)
	w.wantConflicts(1)
}

func TestDuplicateOrder_SurvivesLostCommitAck(t *testing.T) {
	t.Parallel()
	lost := false
	w := newWorld(t, withoutOrderGuard, func(w *world) {
		w.deps.DB = faultyDB{DB: w.store, after: func(op string) error {
			if lost && op == "conflict.record" {
				lost = false
				return errors.New("connection reset after COMMIT")
			}
			return nil
		}}
	})
	want(t, w.send(request{key: keyK2}), http.StatusCreated, "")
	w.deliver()
	w.clock.Advance(time.Second)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	lost = true
	w.deliver()
	if lost {
		t.Error("no response was lost")
	}

	w.wantMetric("retryproof_duplicate_orders_total ", 1)
	w.wantConflicts(1)
	w.wantBalance(18_000)
}

func TestRecovery_DeclineIsReplayed(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"by the retry", "by a lookup"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			w.fault(pspemulator.Fault{Do: pspemulator.Decline, DeclineCode: "lost_card"})
			w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
			want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
			want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
			if how == "by a lookup" {
				w.psp.set(func(context.Context, psp.ChargeRequest, charging) (psp.Charge, error) {
					return psp.Charge{}, errNoResponse
				})
			}
			w.resolve(1)
			w.psp.set(nil)
			for range 2 {
				got := w.send(request{key: keyK1})
				want(t, got, http.StatusPaymentRequired, "")
				if !strings.Contains(got.body, `"state":"FAILED"`) || !strings.Contains(got.body, "lost_card") {
					t.Errorf("got %s, want FAILED, lost_card", got.body)
				}
				w.clock.Advance(48 * time.Hour)
			}
			w.wantOutbox(1) // payment.failed
			want(t, w.send(request{key: keyK2}), http.StatusCreated, "")
			w.wantCharges(1)
		})
	}
}

func TestRecovery_DeclineWithOtherAmountIsNotEvidence(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.psp.set(func(_ context.Context, r psp.ChargeRequest, _ charging) (psp.Charge, error) {
		return psp.Charge{ID: "ch_x", Reference: r.Reference, Amount: 2900, Currency: "USD", State: psp.Declined}, nil
	})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	w.resolve(0)
	w.wantState(keyK1, retrytype.StateUnknown)
	w.wantConflicts(1)
}
