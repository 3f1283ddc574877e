package app_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

// The webhook commits the payment, and the running request responds with the stored outcome.
func TestWebhook_ArrivesBeforeResponse(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withClaims)
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		c, err := next(ctx, r)
		for _, payload := range w.webhooks() {
			wantWebhook(t, w.post(payload), "applied")
		}
		return c, err
	})
	first := w.send(request{key: keyK1})
	want(t, first, http.StatusCreated, "")
	wantSame(t, w.send(request{key: keyK1}), first)
	if c := w.claim(keyK1); c == nil || c.Result != retrytype.StateSucceeded {
		t.Errorf("the claim: got %+v, want the final response", c)
	}

	w.wantOutbox(1)
	w.deliver()
	w.wantBalance(15_000)
}

func TestWebhook_DeclineIsFinal(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.fault(pspemulator.Fault{Do: pspemulator.Decline, DeclineCode: "lost_card"})
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	for _, payload := range w.webhooks() {
		wantWebhook(t, w.post(payload), "applied")
	}
	if p := w.wantState(keyK1, retrytype.StateFailed); p.DeclineCode != "lost_card" {
		t.Errorf("decline code: got %q, want lost_card", p.DeclineCode)
	}

	want(t, w.send(request{key: keyK1}), http.StatusPaymentRequired, "")
	w.wantOutbox(1) // payment.failed
}

func TestWebhook_MismatchChangesNothing(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ name, from, to string }{
		{"amount", `"amount":3000`, `"amount":2900`},
		{"currency", `"currency":"usd"`, `"currency":"eur"`},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
			want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
			payload := w.webhooks()[0]
			wrong := bytes.Replace(payload, []byte(c.from), []byte(c.to), 1)
			if bytes.Equal(wrong, payload) {
				t.Fatalf("%s is not in %s", c.from, payload)
			}
			wantWebhook(t, w.post(wrong), "conflict")
			wantWebhook(t, w.post(wrong), "duplicate") // no second alert
			w.wantMetric("retryproof_psp_conflicts_total ", 1)
			w.wantState(keyK1, retrytype.StateUnknown)
			w.wantOutbox(0)
			if w.log.lines(logConflict) == 0 {
				t.Error("no alert was logged")
			}
			w.resolve(1) // recovery can still resolve it
			w.wantState(keyK1, retrytype.StateSucceeded)
		})
	}
}

func TestWebhook_RequiresValidSignature(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	payload := w.webhooks()[0]
	sign := func(secret string, at time.Time) string { return pspemulator.Sign(secret, payload, at) }
	for name, signature := range map[string]string{
		"another secret": sign("whsec_other", w.clock.Now()), "none": "", "too old": sign(pspemulator.DefaultWebhookSecret, start.Add(-6*time.Minute)),
		"from the future": sign(pspemulator.DefaultWebhookSecret, start.Add(6*time.Minute)), "garbage": "t=1,v1=zz",
	} {
		if got := w.postSigned(payload, signature); got.status != http.StatusBadRequest {
			t.Errorf("%s: got %d %s, want 400", name, got.status, got.body)
		}
	}

	w.wantState(keyK1, retrytype.StateUnknown)
	w.wantMetric("retryproof_webhooks_total result=rejected", 5)
	want(t, w.post(bytes.Repeat([]byte("x"), 1<<20+1)), http.StatusRequestEntityTooLarge, retrytype.CodeTooLarge)
	wantWebhook(t, w.post(payload), "applied")
}

// Otherwise the processor would redeliver them for days.
func TestWebhook_AcknowledgesUnrelatedEvents(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	if _, err := w.psp.Client.Charge(
		t.Context(),
		psp.ChargeRequest{Key: "k", Reference: idOne.Name("pay_elsewhere"), Amount: 500, Currency: "USD", Method: "pm_1"},
	); err != nil {
		t.Fatal(err)
	}

	w.clock.Advance(time.Hour)
	wantWebhook(t, w.post(w.webhooks()[0]), "unknown_payment")
	if got := w.post(
		[]byte(`{"id":"evt_x","type":"customer.created","created":1,"data":{"object":{}}}`),
	); got.status != http.StatusNoContent {
		t.Errorf("another kind of message: got %d, want 204", got.status)
	}

	w.wantNothing()
}

func TestWebhook_WriteFailureReturns503(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	w.fault(pspemulator.Fault{Do: pspemulator.Processing, By: time.Minute})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	payload := w.webhooks()[0] // "processing" is recorded and changes no state
	broken := w.deps
	broken.DB = faultyDB{DB: w.store, before: func(op string) error {
		if strings.HasPrefix(op, "read ") {
			return nil
		}
		return retrytype.Reject(retrytype.CodeReadOnly, "read-only", nil)
	}}
	healthy := w.system
	w.system = w.process(broken)
	if got := w.post(payload); got.status != http.StatusServiceUnavailable || got.header.Get("Retry-After") == "" {
		t.Errorf("got %d %s, want 503 with Retry-After", got.status, got.body)
	}

	w.clock.Advance(time.Minute)
	final := w.webhooks()[0]
	if got := w.post(final); got.status != http.StatusServiceUnavailable {
		t.Errorf("got %d %s, want 503", got.status, got.body)
	}

	w.system = healthy
	wantWebhook(t, w.post(payload), "pending")
	wantWebhook(t, w.post(final), "applied")
	w.wantState(keyK1, retrytype.StateSucceeded)
}

// truncatedBody is the body of a request whose sender disconnects.
type truncatedBody struct{}

func (truncatedBody) Read([]byte) (int, error) { return 0, io.ErrUnexpectedEOF }

func TestWebhook_RejectsTruncatedBody(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	rec := httptest.NewRecorder()
	w.system.Handler().ServeHTTP(rec, httptest.NewRequest(http.MethodPost, "/webhooks/psp", truncatedBody{}))
	if rec.Code/100 != 4 {
		t.Errorf("got %d, want 4xx", rec.Code)
	}
}

// Two webhook deliveries, two recovery processes and the request race to commit each payment.
func TestCommit_ConcurrentSourcesApplyOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.config.ResolveRate, w.config.PSPRate = 1e6, 1e7 })
	other := w.process(w.deps)
	const rounds = 200
	for round := range rounds {
		settleConcurrently(t, w, other, fmt.Sprintf("key-%d", round), round%2 == 0)
	}

	a := w.audit()
	if a.ByState[retrytype.StateSucceeded] != rounds || len(a.ByState) != 1 || a.OutboxWaiting != rounds ||
		a.SucceededSum != rounds*3000 {
		t.Errorf("got %+v, want %d payments, each with one event", a, rounds)
	}

	w.wantCharges(rounds)
	w.deliver()
	w.wantBalance(12_000 + rounds*3000)
	if a := w.audit(); a.Credits != rounds || a.NotificationsSent != rounds {
		t.Errorf("got %+v, want %d credits and notifications", a, rounds)
	}
}

// settleConcurrently starts the race, either while the first request is running or after its
// response was lost.
func settleConcurrently(t *testing.T, w *world, other *app.App, key string, running bool) {
	t.Helper()
	var settlers sync.WaitGroup
	launch := func() {
		for _, payload := range w.webhooks() {
			for range 2 {
				settlers.Go(func() {
					if got := w.post(payload); got.status/100 != 2 {
						t.Errorf("webhook: got %d %s, want 2xx", got.status, got.body)
					}
				})
			}
		}
		for _, s := range []*app.App{w.system, other} {
			settlers.Go(func() {
				if _, err := s.ResolveOnce(t.Context()); err != nil {
					t.Errorf("resolver: %v", err)
				}
			})
		}
	}

	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		c, err := next(ctx, r)
		if running {
			launch()
			return c, err
		}
		return psp.Charge{}, errNoResponse
	})
	first := w.send(request{key: key, ownOrder: true})
	w.psp.set(nil)
	if !running {
		want(t, first, http.StatusAccepted, "")
		launch()
	} else {
		want(t, first, http.StatusCreated, "")
	}

	settlers.Go(func() {
		if got := w.send(request{key: key, ownOrder: true}); got.status != http.StatusCreated && got.status != http.StatusAccepted {
			t.Errorf("the phone: got %d %s, want 201 or 202", got.status, got.body)
		}
	})
	settlers.Wait()
	want(t, w.send(request{key: key, ownOrder: true}), http.StatusCreated, "")
	w.wantState(key, retrytype.StateSucceeded)
	w.clock.Advance(time.Second)
}

// The event is acknowledged and counted, but changes nothing even though its reference matches a
// payment.
func TestWebhook_IgnoresOtherAccountOrMode(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	payload := w.webhooks()[0]
	for _, whose := range []string{`"livemode":true`, `"account":"acct_other","livemode":false`} {
		foreign := edited(t, payload, `"livemode":false`, whose)
		for range 2 {
			wantWebhook(t, w.post(foreign), "other_account")
		}
	}

	w.wantState(keyK1, retrytype.StateUnknown)
	w.wantOutbox(0)
	w.wantMetric("retryproof_webhooks_total result=other_account", 4)
	wantWebhook(t, w.post(payload), "applied") // the foreign events did not use up this event ID
	w.wantState(keyK1, retrytype.StateSucceeded)
}

// strict is a PSP that rejects webhooks without a signature header.
type strict struct{ payments.PSP }

func (strict) VerifyHeader(h http.Header, _ time.Time) error {
	if h.Get("Stripe-Signature") == "" {
		return retrytype.Reject(retrytype.CodeUnauthorized, "no signature", nil)
	}
	return nil
}

// readFunc adapts a function to io.Reader.
type readFunc func([]byte) (int, error)

func (f readFunc) Read(b []byte) (int, error) { return f(b) }

func TestWebhook_UnsignedBodyIsNotRead(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.deps.PSP = strict{w.deps.PSP} })
	r := httptest.NewRequestWithContext(
		t.Context(),
		http.MethodPost,
		"/webhooks/psp",
		readFunc(func([]byte) (int, error) {
			t.Error("the body was read")
			return 0, errors.New("no")
		}),
	)
	response := httptest.NewRecorder()
	w.system.Handler().ServeHTTP(response, r)
	if response.Code != http.StatusBadRequest {
		t.Errorf("got %d %s, want 400", response.Code, response.Body)
	}
}

// Small bodies, like the processor's own, are not affected by the limit.
func TestWebhook_LimitsConcurrentLargeBodies(t *testing.T) {
	t.Parallel()
	const most = 16
	w := newWorld(t)
	post := func(body io.Reader) int {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/webhooks/psp", body)
		r.Header.Set(pspemulator.SignatureHeader, pspemulator.Sign("forged", nil, start)) // plausible, so the body is read
		response := httptest.NewRecorder()
		w.system.Handler().ServeHTTP(response, r)
		return response.Code
	}

	held, release, ended := make(chan struct{}), make(chan struct{}), make(chan int)
	for range most {
		go func() {
			sent := false
			ended <- post(io.MultiReader(strings.NewReader(strings.Repeat("x", 32<<10)), readFunc(func([]byte) (int, error) {
				if !sent {
					sent = true
					held <- struct{}{}
					<-release
				}
				return 0, io.EOF
			})))
		}()
	}

	for range most {
		<-held
	}
	if got := post(strings.NewReader(strings.Repeat("x", 32<<10+1))); got != http.StatusServiceUnavailable {
		t.Errorf("one more: got %d, want 503", got)
	}
	if got := post(strings.NewReader("{}")); got != http.StatusBadRequest {
		t.Errorf("a small one: got %d, want 400", got)
	}

	close(release)
	for range most {
		if got := <-ended; got != http.StatusBadRequest {
			t.Errorf("one of them: got %d, want 400", got)
		}
	}
	if got := post(strings.NewReader(strings.Repeat("x", 64<<10))); got != http.StatusBadRequest {
		t.Errorf("afterwards: got %d, want 400", got)
	}
}

func TestWebhook_LogsWhyEventsAreDropped(t *testing.T) {
	t.Parallel()
	const secret = pspemulator.DefaultWebhookSecret
	for name, c := range map[string]struct {
		secret, payload string
		skew            time.Duration
		logged          string
	}{
		"fast clock":    {secret, `{}`, -400 * time.Second, "6m40s"},
		"slow clock":    {secret, `{}`, 400 * time.Second, "6m40s"},
		"wrong secret":  {"whsec_other", `{}`, 0, "result=rejected"},
		"other account": {secret, `{"id":"evt_1","type":"x","account":"acct_2"}`, 0, "evt_1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			payload := []byte(c.payload)
			for range 2 {
				for range 20 {
					w.postSigned(payload, pspemulator.Sign(c.secret, payload, w.clock.Now().Add(c.skew)))
				}
				w.clock.Advance(time.Minute)
			}
			if w.log.lines(c.logged) != 2 || w.log.lines("whsec_") != 0 {
				t.Errorf("got the log %q, want %q once per burst, and no secret", &w.log.text, c.logged)
			}
		})
	}
}
