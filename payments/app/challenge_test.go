package app_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/httpapi"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// pathK1 is the URL of the default payment.
var pathK1 = "/payments/" + string(idOf("u1", keyK1))

func payWith(method string) request {
	return request{key: keyK1, body: strings.Replace(order(3000), "pm_1", method, 1)}
}

var withChallenge = payWith("pm_card_authenticationRequired")

// wantFields checks the status and some members of a JSON response. A missing member equals nil.
func wantFields(t testing.TB, got response, status int, fields map[string]any) {
	t.Helper()
	var body map[string]any
	if err := json.Unmarshal([]byte(got.body), &body); err != nil || got.status != status {
		t.Fatalf("got %d %s, want %d", got.status, got.body, status)
	}
	for name, want := range fields {
		if body[name] != want {
			t.Errorf("%s: got %v, want %v in %s", name, body[name], want, got.body)
		}
	}
}

// startChallenge pays with a card that requires 3-D Secure and returns the client secret.
func (w *world) startChallenge() string {
	w.t.Helper()
	got := w.send(withChallenge)
	wantFields(w.t, got, http.StatusAccepted, map[string]any{"state": "REQUIRES_ACTION"})

	var body struct {
		Secret string `json:"client_secret"`
	}
	if err := json.Unmarshal([]byte(got.body), &body); err != nil || body.Secret == "" {
		w.t.Fatalf("no client secret in %s", got.body)
	}
	return body.Secret
}

func (w *world) endChallenge(secret string, passed bool) {
	w.t.Helper()
	if err := w.core.CompleteChallenge(w.t.Context(), secret, passed); err != nil {
		w.t.Fatal(err)
	}
}

// tryAnotherCard confirms a charge again, as a browser with its secret can, and reports success.
func (w *world) tryAnotherCard(secret string) bool {
	id, _, _ := strings.Cut(secret, "_secret_")
	got, err := w.core.Do(w.t.Context(), pspemulator.Request{
		Method: http.MethodPost,
		Path:   "/v1/payment_intents/" + id + "/confirm",
		Form:   url.Values{"payment_method": {"pm_1"}},
	})
	return err == nil && got.Status == http.StatusOK
}

// postWebhooks delivers the processor's pending webhooks and requires that each is acknowledged.
func (w *world) postWebhooks() {
	w.t.Helper()
	for _, payload := range w.webhooks() {
		if got := w.post(payload); got.status/100 != 2 {
			w.t.Errorf("webhook: got %d %s", got.status, got.body)
		}
	}
}

// recoverFor runs recovery every 10 seconds for the given time.
func (w *world) recoverFor(d time.Duration) {
	w.t.Helper()
	for end := w.clock.Now().Add(d); w.clock.Now().Before(end); {
		w.clock.Advance(10 * time.Second)
		if _, err := w.system.ResolveOnce(w.t.Context()); err != nil {
			w.t.Fatal(err)
		}
	}
}

// eventLog records the types of the events that are sent to a queue.
type eventLog struct {
	queue.Queue

	mu    sync.Mutex // the relay sends several groups concurrently
	types []string
}

func (l *eventLog) attach(w *world) { l.Queue, w.deps.Queue = w.deps.Queue, l }

func (l *eventLog) Send(ctx context.Context, messages ...queue.Message) error {
	l.mu.Lock()
	for _, m := range messages {
		l.types = append(l.types, m.Type)
	}
	l.mu.Unlock()

	return l.Queue.Send(ctx, messages...)
}

func TestChallenge_PassedIsFinishedByAnySource(t *testing.T) {
	t.Parallel()
	for name, finish := range map[string]func(*world){
		"webhook":      (*world).postWebhooks,
		"recovery":     func(w *world) { w.recoverFor(time.Minute) },
		"status check": func(w *world) { w.send(request{path: "/payments/resolve", key: keyK1}) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			secret := w.startChallenge()
			waiting := map[string]any{"state": "REQUIRES_ACTION", "client_secret": secret}
			wantFields(t, w.send(withChallenge), http.StatusAccepted, waiting)
			wantFields(t, w.get(pathK1), http.StatusOK, waiting)
			w.wantCharges(0)

			w.endChallenge(secret, true)
			finish(w)

			wantFields(t, w.send(withChallenge), http.StatusCreated, map[string]any{"client_secret": nil})
			if p := w.wantState(keyK1, retrytype.StateSucceeded); p.ClientSecret != "" {
				t.Error("the client secret is still stored")
			}
			w.deliver()
			w.wantCharges(1)
			w.wantBalance(15_000)
		})
	}
}

func TestChallenge_OnlyThePayerSeesTheSecret(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	secret := w.startChallenge()
	w.recoverFor(time.Minute)

	for _, path := range []string{pathK1, pathK1 + "/hops", operatorPath(), "/admin/payments.json?q=u1", "/admin/request?id=" + string(idOf("u1", keyK1))} {
		if got := w.getAsOperator(path); strings.Contains(got.body, secret) {
			t.Errorf("%s discloses the secret: %s", path, got.body)
		}
	}
	if w.log.lines(secret) > 0 {
		t.Error("the log has the secret")
	}
}

func TestChallenge_LostResponseIsRecovered(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	wantFields(t, w.send(withChallenge), http.StatusAccepted, map[string]any{"state": "PROCESSING"})

	w.recoverFor(10 * time.Second)
	w.endChallenge(w.startChallenge(), true)
	w.postWebhooks()
	w.wantState(keyK1, retrytype.StateSucceeded)
}

func TestChallenge_FailureIsReportedOnlyAfterTheChargeIsCanceled(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	secret := w.startChallenge()
	w.endChallenge(secret, false)

	w.fault(pspemulator.Fault{Operation: pspemulator.OperationCancel, Do: pspemulator.Error500, Always: true})
	sent := w.webhooks()
	failed := sent[len(sent)-1]
	want(t, w.post(failed), http.StatusServiceUnavailable, retrytype.CodeUnavailable)
	w.recoverFor(time.Minute)
	w.wantState(keyK1, retrytype.StateUnknown)

	w.core.ClearFaults()
	wantWebhook(t, w.post(failed), "applied")
	wantFields(t, w.send(withChallenge), http.StatusPaymentRequired,
		map[string]any{"decline_code": "payment_intent_authentication_failure"})
	if w.tryAnotherCard(secret) {
		t.Error("the card was charged after the payment had failed")
	}
	w.postWebhooks()
	w.wantConflicts(0)
}

func TestChallenge_AnotherCardBeforeTheFailureArrivesSucceeds(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	secret := w.startChallenge()
	w.endChallenge(secret, false)
	if !w.tryAnotherCard(secret) {
		t.Fatal("the second card was not charged")
	}

	sent := w.webhooks()
	for _, payload := range append(sent, sent...) {
		w.post(payload)
	}
	w.wantState(keyK1, retrytype.StateSucceeded)
	w.wantConflicts(0)
}

func TestChallenge_ExpiresWithoutAnAlert(t *testing.T) {
	t.Parallel()
	events := &eventLog{}
	w := newWorld(t, events.attach, func(w *world) { w.config.AlertAfter = 2 })
	secret := w.startChallenge()

	w.recoverFor(29 * time.Minute)
	w.wantState(keyK1, retrytype.StateUnknown)
	if status, err := admin.New(w.system.Client()).Status(t.Context()); err != nil || status.Unknown != 0 {
		t.Errorf("unknown outcomes during a challenge: got %d (%v), want 0", status.Unknown, err)
	}

	w.recoverFor(2 * time.Minute)
	wantFields(t, w.send(withChallenge), http.StatusPaymentRequired, map[string]any{"decline_code": "expired"})
	w.wantMetric("retryproof_unknown_alerts_total ", 0)
	if w.core.CompleteChallenge(t.Context(), secret, true) == nil {
		t.Error("the challenge is still open at the processor")
	}

	w.deliver()
	if got := strings.Join(events.types, " "); got != payments.EventFailed {
		t.Errorf("events: got %q", got)
	}
	w.wantBalance(12_000)
}

func TestChallenge_AlertsIfItCannotBeCanceled(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.startChallenge()
	w.fault(pspemulator.Fault{Operation: pspemulator.OperationCancel, Do: pspemulator.LoseRequest, Always: true})

	w.recoverFor(time.Hour)
	w.wantState(keyK1, retrytype.StateUnknown)
	w.wantMetric("retryproof_unknown_alerts_total ", 1)
}

func TestChallenge_OperatorCannotFailAnOpenOne(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators)
	w.startChallenge()
	w.clock.Advance(searchWait)

	for _, state := range []string{"FAILED", "VOID"} {
		got := w.force("", state, "", "no charge in the dashboard")
		if got.Status != admin.Failed || !strings.Contains(got.Detail, "has not decided") {
			t.Errorf("%s: got %+v", state, got)
		}
	}

	// Once it is overdue and the processor is down, only the payment's row shows that it is still open.
	w.clock.Advance(w.system.Config().ChallengeTimeout)
	w.fault(pspemulator.Fault{Operation: pspemulator.OperationSearch, Do: pspemulator.Error500, Always: true})
	w.fault(pspemulator.Fault{Operation: pspemulator.OperationRetrieve, Do: pspemulator.Error500, Always: true})
	for _, state := range []string{"FAILED", "VOID"} {
		got := w.force("", state, "", "no charge in the dashboard")
		if got.Status != admin.Failed || !strings.Contains(got.Detail, "cancel the payment") {
			t.Errorf("%s: got %+v", state, got)
		}
	}
	w.wantState(keyK1, retrytype.StateUnknown)
}

func TestProcessorError_IsLoggedAndIsNotADecline(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*world){
		"first call": func(w *world) {},
		"replay": func(w *world) {
			w.psp.set(func(_ context.Context, r psp.ChargeRequest, _ charging) (psp.Charge, error) {
				return psp.RejectedCharge(r, "parameter_unknown", "req_1"), nil
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			fail(w)

			first := w.send(payWith("pm_card_nonesuch"))
			want(t, first, http.StatusFailedDependency, httpapi.CodeProcessorRejected)
			wantSame(t, w.send(payWith("pm_card_nonesuch")), first)
			wantFields(t, w.get(pathK1), http.StatusOK,
				map[string]any{"state": "FAILED", "failure_code": "processor_rejected", "decline_code": nil})

			w.wantMetric("retryproof_psp_errors_total code=invalid", 1)
			if w.log.lines("level=ERROR") != 1 || w.log.lines("request req_1") != 1 {
				t.Errorf("want one error with the request ID, got %s", &w.log.text)
			}
		})
	}
}
