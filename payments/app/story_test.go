package app_test

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// oneWay is the network latency between the API and the processor.
const oneWay = 260 * time.Millisecond

// roundTrip charges over the network.
func (w *world) roundTrip(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
	w.clock.Advance(oneWay)
	c, err := next(ctx, r)
	w.clock.Advance(oneWay)
	return c, err
}

func storyConfig(w *world) {
	w.config.ResponseTTL = time.Hour
	withClaims(w)
}

// withClaims makes the database its own key store, so that each key also has a claim that expires.
func withClaims(w *world) { w.deps.KeyStore = w.store }

// seconds converts a time to seconds since the start of the test.
func seconds(at time.Time) float64 { return at.Sub(start).Seconds() }

// lostReply runs the first 5.02 s: the card is charged at 0.28 s, a duplicate request is rejected
// at 0.45 s, and the processor's response never arrives.
func lostReply(t *testing.T, w *world) {
	t.Helper()
	w.at(0.02)
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		w.clock.Advance(oneWay)
		if _, err := next(ctx, r); err != nil {
			t.Error(err)
		}
		w.wantTime(0.28)
		w.at(0.45)
		busy := w.send(request{key: keyK1})
		want(t, busy, http.StatusConflict, retrytype.CodeInProgress)
		if got, want := busy.header.Get("Retry-After"), "1"; got != want { // the 0.43 s elapsed so far, rounded up
			t.Errorf("Retry-After: got %s, want %s", got, want)
		}
		want(t, w.send(request{key: keyK1, amount: 3500}), http.StatusUnprocessableEntity, retrytype.CodeKeyReused)
		// The card is charged, but the payment is PENDING and the client has no response.
		w.wantState(keyK1, retrytype.StatePending)
		w.wantCharges(1)
		if c := w.claim(keyK1); c == nil || c.State != "IN_PROGRESS" || seconds(c.Until) != 5.02 {
			t.Errorf("claim: got %+v, want IN_PROGRESS until 5.02", c)
		}
		return psp.Charge{}, w.hang(ctx)
	})
	first := w.send(request{key: keyK1})
	w.wantTime(5.02)
	want(t, first, http.StatusAccepted, "")
	if got, want := first.header.Get("Location"), "/payments/"+string(idOf("u1", keyK1)); got != want {
		t.Errorf("Location: got %q, want %q", got, want)
	}

	w.psp.set(w.roundTrip)
}

func TestRecovery_RetriesLostResponseWithSameKey(t *testing.T) {
	t.Parallel()
	w := newWorld(t, storyConfig)
	lostReply(t, w)
	w.at(10)
	pending := w.send(request{key: keyK1})
	want(t, pending, http.StatusAccepted, "")
	if got := pending.header.Get(idempotency.HeaderReplayed); got != "" {
		t.Errorf("%s on a pending response: got %q, want none", idempotency.HeaderReplayed, got)
	}

	// A different amount is rejected in every state.
	want(t, w.send(request{key: keyK1, amount: 3500}), http.StatusUnprocessableEntity, retrytype.CodeKeyReused)
	reordered := `{"client_time":"10:00","merchant_id":"m1","payment_method":"pm_1","currency":"USD","amount":3000,"order_id":"42"}`
	want(t, w.send(request{key: keyK1, body: reordered}), http.StatusAccepted, "")
	// None of the retries called the processor.
	w.wantCalls(1)
	w.wantState(keyK1, retrytype.StateUnknown)
	if c := w.claim(keyK1); c == nil || c.State != "COMPLETE" || c.Result != "" || seconds(c.ExpiresAt) != 3605.02 {
		t.Errorf("claim: got %+v, want a pending response until 3605.02", c)
	}

	w.at(11)
	w.resolve(1)
	w.wantTime(11.52)
	w.wantState(keyK1, retrytype.StateSucceeded)
	w.wantCalls(2)
	w.wantCharges(1)
	w.wantOutbox(1)
	if sent := w.psp.requests(); sent[0] != sent[1] {
		t.Errorf("the retry differs: %+v, then %+v", sent[0], sent[1])
	}
	if c := w.claim(keyK1); c == nil || c.Result != retrytype.StateSucceeded || seconds(c.ExpiresAt) != 3605.02 {
		t.Errorf("claim after the settlement: got %+v, want the final 201 until 3605.02", c)
	}

	final := w.send(request{key: keyK1})
	want(t, final, http.StatusCreated, "")
	wantSame(t, w.send(request{key: keyK1}), final)
	w.at(60)
	w.resolve(0)
	w.deliver()
	w.wantBalance(15_000)
	w.wantScreen(1, 1)
	if got := w.queue.Stats().Sent; got != 1 {
		t.Errorf("events: got %d, want 1", got)
	}

	w.wantCalls(2)
}

// The relay and the worker crash at the same times as in the simulator's story. The relay's lease
// is 15 s, so its second send is at 30 s.
func TestStory_RelayAndWorkerCrashes(t *testing.T) {
	t.Parallel()
	w := newWorld(t, storyConfig)
	lostReply(t, w)
	w.at(11)
	w.resolve(1)
	evt := w.webhooks()

	dying := w.deps
	dying.DB = faultyDB{DB: w.store, before: func(op string) error {
		if op == "outbox.finish" {
			panic(crash{})
		}
		return nil
	}}
	dying.Queue = dyingQueue{w.deps.Queue}
	w.at(12)
	dies(w, func() { _, _ = w.process(dying).RelayOnce(t.Context(), 0) })
	w.at(12.5)
	wantWebhook(t, w.post(evt[0]), "late")
	w.at(14) // the crashed relay's lease has not expired
	if n, err := w.process(w.deps).RelayOnce(t.Context(), 0); n != 0 || err != nil {
		t.Errorf("relay at 14: got %d, %v, want nothing to do", n, err)
	}

	w.at(14.5)
	dies(w, func() { _, _ = w.process(dying).WorkOnce(t.Context()) })
	cutOff := w.deps
	cutOff.DB = faultyDB{DB: w.store, before: func(string) error {
		if w.phones.Totals().Shown > 0 { // the send is never recorded
			return errDatabase
		}
		return nil
	}}
	_, _ = w.process(cutOff).NotifyOnce(t.Context())
	w.wantBalance(15_000)
	w.wantScreen(1, 1)
	if a := w.audit(); a.NotificationsPending != 1 {
		t.Errorf("notifications: got %+v, want 1 pending", a)
	}

	w.at(30)
	dies(w, func() { _, _ = w.process(dying).RelayOnce(t.Context(), 0) })
	if q := w.queue.Stats(); q.Sent != 1 || q.Dropped != 1 { // the queue deduplicates the second send
		t.Errorf("two sends: got %+v, want one message", q)
	}

	w.at(44.4)
	if n, err := w.system.WorkOnce(t.Context()); n != 0 || err != nil {
		t.Errorf("a delivery is its worker's for 30 s: got %d, %v", n, err)
	}

	w.at(44.5)
	if n, err := w.system.WorkOnce(t.Context()); n != 1 || err != nil {
		t.Errorf("redelivery: got %d, %v", n, err)
	}

	// One credit and one visible notification, which is sent again once its lease has expired.
	// The event awaits a third send.
	w.wantBalance(15_000)
	w.wantScreen(1, 1)
	w.wantOutbox(1)
	if got := w.queue.Stats().Depth; got != 0 {
		t.Errorf("queue: got %d messages, want 0", got)
	}

	w.at(400)
	w.deliver()
	if q := w.queue.Stats(); q.Sent != 2 || q.Depth != 0 {
		t.Errorf("past the window: got %+v, want a second message, finished", q)
	}

	w.wantOutbox(0)
	w.wantBalance(15_000)
	w.wantScreen(1, 2)
}

func TestPayment_ReplayedAfterClaimExpires(t *testing.T) {
	t.Parallel()
	w := newWorld(t, storyConfig)
	lostReply(t, w)
	w.at(11)
	w.resolve(1)
	before := w.send(request{key: keyK1})

	w.at(7200) // the claim expired an hour ago
	if c := w.claim(keyK1); c != nil {
		t.Errorf("the claim: got %+v, want none", c)
	}

	calls := w.psp.count("charge")
	wantSame(t, w.send(request{key: keyK1}), before)
	w.wantCalls(calls)
	w.wantCharges(1)
	if c := w.claim(keyK1); c == nil || c.Result != retrytype.StateSucceeded || seconds(c.ExpiresAt) != 10800 {
		t.Errorf("the claim at 7200: got %+v, want the response until 10800", c)
	}

	want(t, w.send(request{key: keyK1, amount: 3500}), http.StatusUnprocessableEntity, retrytype.CodeKeyReused)
}

func TestWebhook_ResolvesBeforeRecovery(t *testing.T) {
	t.Parallel()
	w := newWorld(t, storyConfig)
	lostReply(t, w)
	evt := w.webhooks()
	w.at(10.5)
	wantWebhook(t, w.post(evt[0]), "applied")
	w.wantState(keyK1, retrytype.StateSucceeded)
	w.wantOutbox(1)
	w.at(10.9)
	wantWebhook(t, w.post(evt[0]), "duplicate")
	w.at(11)
	w.resolve(0)
	w.wantCalls(1)
	if c := w.claim(keyK1); c == nil || c.State != "COMPLETE" || c.Result != "" {
		t.Errorf("the claim: got %+v, want a pending response still", c)
	}

	final := w.send(request{key: keyK1})
	want(t, final, http.StatusCreated, "")
	wantSame(t, w.send(request{key: keyK1}), final)
	w.wantOutbox(1)
	w.deliver()
	w.wantBalance(15_000)
	w.wantScreen(1, 1)
}

// crashable returns a process and a function that crashes it. After that, its database calls fail.
func (w *world) crashable() (*app.App, func()) {
	var dead atomic.Bool
	deps := w.deps
	deps.DB = faultyDB{DB: w.store, before: func(string) error {
		if dead.Load() {
			return retrytype.Reject(retrytype.CodeUnavailable, "this process is dead", nil)
		}
		return nil
	}}
	return w.process(deps), func() { dead.Store(true); panic(crash{}) }
}

// This state is only possible with a separate key store.
func TestTakeover_ClaimWithoutPayment(t *testing.T) {
	t.Parallel()
	crashing := false
	w := newWorld(t, func(w *world) {
		w.useKeyStore(nil)
		w.deps.DB = faultyDB{DB: w.store, before: func(op string) error {
			if crashing && op == opBegin {
				panic(crash{})
			}
			return nil
		}}
	})
	w.at(0.02)
	crashing = true
	dies(w, func() { w.send(request{key: keyK1}) })
	crashing = false
	w.wantCalls(0)
	w.at(6.02) // no takeover at exactly lease + margin
	want(t, w.send(request{key: keyK1}), http.StatusConflict, retrytype.CodeInProgress)
	w.clock.Advance(time.Microsecond)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.wantCalls(1)
	w.wantCharges(1)
}

func TestTakeover_PendingPaymentOfCrashedOwner(t *testing.T) {
	t.Parallel()
	for _, byRetry := range []bool{true, false} {
		name := map[bool]string{true: "by the phone's retry", false: "by recovery"}[byRetry]
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, storyConfig)
			w.at(0.02)
			process, die := w.crashable()
			w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
				_, _ = next(ctx, r)
				die()
				return psp.Charge{}, nil
			})
			dies(w, func() { sendTo(t, process, request{key: keyK1}) })
			w.psp.set(w.roundTrip)
			w.wantState(keyK1, retrytype.StatePending)
			w.at(6.02) // no takeover at exactly lease + margin
			w.resolve(0)
			want(t, w.send(request{key: keyK1}), http.StatusConflict, retrytype.CodeInProgress)
			w.at(7)
			if byRetry {
				w.at(10)
				want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
			} else {
				w.resolve(1)
			}
			w.wantState(keyK1, retrytype.StateSucceeded)
			w.wantCalls(2)
			w.wantCharges(1)
			w.deliver()
			w.wantBalance(15_000)
			wantSame(t, w.send(request{key: keyK1}), w.send(request{key: keyK1}))
		})
	}
}

func TestTakeover_FencesPausedOwner(t *testing.T) {
	t.Parallel()
	for _, wakes := range []struct {
		name string
		with func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error)
	}{
		{"with the processor's replay", func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
			return next(ctx, r)
		}},
		{"without a response", func(context.Context, psp.ChargeRequest, charging) (psp.Charge, error) {
			return psp.Charge{}, errNoResponse
		}},
		{"rejected", func(context.Context, psp.ChargeRequest, charging) (psp.Charge, error) {
			return psp.Charge{}, retrytype.Reject(retrytype.CodeInvalid, "no", nil)
		}},
	} {
		t.Run(wakes.name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, storyConfig)
			w.at(0.02)
			var second response
			w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
				w.psp.set(nil)
				w.at(6.03)
				second = w.send(request{key: keyK1})
				want(t, second, http.StatusCreated, "")
				return wakes.with(ctx, r, next)
			})
			// The paused owner responds with the stored outcome.
			first := w.send(request{key: keyK1})
			if first.status != second.status || first.body != second.body {
				t.Errorf("the late owner: got %d %s, want %d %s", first.status, first.body, second.status, second.body)
			}
			w.wantState(keyK1, retrytype.StateSucceeded)
			w.wantCharges(1)
			w.wantOutbox(1)
			w.wantMetric("retryproof_payments_total result=fenced", 1)
			wantSame(t, w.send(request{key: keyK1}), second)
		})
	}
}

func TestTakeover_NewOwnerKeepsClaim(t *testing.T) {
	t.Parallel()
	w := newWorld(t, storyConfig)
	w.at(0.02)
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		// B takes over; while it is at the processor, A wakes and fails.
		w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
			want(t, w.send(request{key: keyK1}), http.StatusConflict, retrytype.CodeInProgress)
			return next(ctx, r)
		})
		w.at(6.03)
		want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
		return psp.Charge{}, errNoResponse
	})
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.wantCharges(1)
}
