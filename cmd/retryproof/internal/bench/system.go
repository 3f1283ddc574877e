package bench

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
)

// benchRig is the system with the outside taken away: the processor is a
// function, and the queue, unless there is a real one, is in memory.
type benchRig struct {
	stores payments.Stores
	system *payments.System
	// queue is what relays send to.
	queue outbox.Publisher
	// engine runs effects without HTTP, another does so in what stands for a second process.
	engine, second *effect.Engine
	// run makes the keys of this run its own.
	run string
}

func newBenchRig(store, second open.OpenedStore, q queue.Queue) (_ *benchRig, err error) {
	sink := outbox.Publisher(q)
	if q == nil {
		sink = acceptAll{}
		if q, err = queuememory.New(clock.System(), queuememory.Config{}); err != nil {
			return nil, err
		}
	}

	system, err := payments.New(payments.Deps{
		Store:        payments.In(store.DB),
		Queue:        q,
		PSP:          instantPSP{},
		Push:         silentPush{},
		Authenticate: func(string) (string, bool) { return "u1", true },
	}, payments.Config{})
	if err != nil {
		return nil, err
	}

	b := &benchRig{
		stores: payments.In(store.DB),
		system: system,
		queue:  sink,
		run:    entropy.Token(entropy.System()),
	}
	if b.engine, err = effect.New(effect.In(store.DB), effect.Config{}); err != nil {
		return nil, err
	}

	b.second, err = effect.New(effect.In(second.DB), effect.Config{})
	return b, err
}

// operation returns what to measure, after preparing it for at most fill.
func (b *benchRig) operation(ctx context.Context, what string, clients int, fill time.Duration) (operation, error) {
	switch what {
	case "payments":
		return one(b.pay), nil
	case "replays":
		for client := range clients {
			if err := b.pay(ctx, client, 0); err != nil {
				return nil, err
			}
		}
		return one(func(ctx context.Context, client, _ int) error { return b.pay(ctx, client, 0) }), nil

	case "effects":
		return one(func(ctx context.Context, client, n int) error {
			return b.effect(ctx,
				b.engine, client, n)
		}), nil

	case "repeats":
		return one(b.repeats), nil
	case "inbox":
		return one(b.apply), nil

	case "notes":
		return one(b.note), nil
	}

	if _, err := measure(ctx, cpuClock{}, 64, fill, one(b.pay)); err != nil {
		return nil, fmt.Errorf("bench: filling the outbox: %w", err)
	}
	if what == "workers" {
		return b.prepareWorkers(ctx)
	}

	return b.prepareRelay(ctx, clients)
}

// pay sends one payment through the whole API.
func (b *benchRig) pay(_ context.Context, client, n int) error {
	body, err := json.Marshal(map[string]any{
		"order_id":       fmt.Sprintf("%s-%d-%d", b.run, client, n),
		"amount":         3000,
		"currency":       "USD",
		"payment_method": "pm_1",
		"merchant_id":    fmt.Sprintf("m%d", client),
	})
	if err != nil {
		return err
	}

	r, err := http.NewRequest(http.MethodPost, "/payments", bytes.NewReader(body))
	if err != nil {
		return err
	}

	r.Header.Set("Authorization", "Bearer bench")
	r.Header.Set("Idempotency-Key", fmt.Sprintf("%s-%d-%d", b.run, client, n))
	w := &recorder{header: http.Header{}}
	b.system.Handler().ServeHTTP(w, r)
	if w.status != http.StatusCreated {
		return fmt.Errorf("bench: a payment was answered %d: %s", w.status, w.body.Bytes())
	}

	return nil
}

// recorder is an http.ResponseWriter without a network.
type recorder struct {
	header http.Header
	status int
	body   bytes.Buffer
}

func (w *recorder) Header() http.Header { return w.header }

func (w *recorder) WriteHeader(status int) {
	if w.status == 0 {
		w.status = status
	}
}

func (w *recorder) Write(b []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	return w.body.Write(b)
}

// effect is a payment's two commits through the engine: the claim, and the settlement with two
// postings, one event and the answer.
func (b *benchRig) effect(ctx context.Context, e *effect.Engine, client, n int) error {
	scope := retryproof.Scope{
		Endpoint: "payments",
		Caller:   "u1",
		Key:      retryproof.Key(fmt.Sprintf("%s-effect-%d-%d", b.run, client, n)),
	}

	id := retryproof.DeriveScoped("pay", scope)
	_, a, err := e.Begin(ctx, effect.Request{
		Scope:       scope,
		GuardID:     id,
		Fingerprint: retryproof.FingerprintOf(retryproof.Int("amount", 3000)),
	})
	if err != nil || a == nil { // nil for a repeat
		return err
	}

	_, err = a.Finish(ctx, effect.Finish{
		State:    effect.Succeeded,
		Response: effect.Response{Status: http.StatusCreated, Body: []byte(`{"id":"` + string(id) + `"}`)},
		Postings: []ledger.Posting{
			{Account: "psp:clearing", Currency: "USD", Amount: -3000, Ref: string(id)},
			{Account: "payments:transit", Currency: "USD", Amount: 3000, Ref: string(id)},
		},
		Events: []retryproof.Event{{
			ID:    id.Sub("SUCCEEDED"),
			Type:  payments.EventSucceeded,
			Group: fmt.Sprintf("m%d", client),
			Body:  []byte("{}"),
			At:    clock.System().Now(),
		}},
	})

	return err
}

// repeats sends every fifth request again, to another process.
func (b *benchRig) repeats(ctx context.Context, client, n int) error {
	if n%5 == 4 {
		return b.effect(ctx, b.second, client, n-1)
	}
	return b.effect(ctx, b.engine, client, n)
}

// apply is what a worker commits for one event.
func (b *benchRig) apply(ctx context.Context, client, n int) error {
	id := fmt.Sprintf("pay_%s_%d_%d:SUCCEEDED", b.run, client, n)
	now := clock.System().Now()
	return b.applyFresh(ctx, inbox.Apply{
		Key: core.InboxKey{Consumer: "bench", Source: "bench", EventID: id},
		Now: now,
		Postings: []ledger.Posting{
			{Account: "payments:transit", Currency: "USD", Amount: -3000, Ref: id},
			{
				Account:  payments.MerchantAccount(fmt.Sprintf("m%d", client)),
				Currency: "USD",
				Amount:   3000,
				Ref:      id,
			}},
		Notifications: []notify.Record{{
			Key:       notify.Key{EventID: id, Channel: "push"},
			ReplaceID: id,
			To:        "u1",
			Title:     "t",
			Body:      "b",
			State:     notify.Pending,
			CreatedAt: now,
		}},
	})
}

// note is what a worker commits for an event that only needs its id noted.
func (b *benchRig) note(ctx context.Context, client, n int) error {
	return b.applyFresh(ctx, inbox.Apply{
		Now: clock.System().Now(),
		Key: core.InboxKey{
			Consumer: "bench",
			Source:   "notes",
			EventID:  fmt.Sprintf("%s-%d-%d", b.run, client, n),
		},
	})
}

func (b *benchRig) applyFresh(ctx context.Context, a inbox.Apply) error {
	first, err := b.stores.Inbox.Apply(ctx, a)
	if err == nil && !first {
		err = errors.New("bench: a fresh event was a repeat")
	}
	return err
}

// prepareWorkers fills the queue; the clients are then workers.
func (b *benchRig) prepareWorkers(ctx context.Context) (operation, error) {
	for {
		if n, err := b.system.RelayOnce(ctx, 0); err != nil || n == 0 {
			return untilEmpty(func(int) (int, error) { return b.system.WorkOnce(ctx) }), err
		}
	}
}

// untilEmpty ends the measurement when there is nothing left.
func untilEmpty(step func(client int) (int, error)) operation {
	return func(_ context.Context, client, _ int) (int, error) {
		done, err := step(client)
		if err == nil && done == 0 {
			err = errNoWork
		}
		return done, err
	}
}

// prepareRelay makes the clients relays that empty the outbox, batch by
// batch, into the queue, or into none.
func (b *benchRig) prepareRelay(ctx context.Context, clients int) (operation, error) {
	relays := make([]*outbox.Relay, clients)
	for i := range relays {
		var err error
		if relays[i], err = outbox.NewRelay(b.stores.Outbox, b.queue, outbox.Config{}); err != nil {
			return nil, err
		}
	}
	return untilEmpty(func(client int) (int, error) { return relays[client].RunOnce(ctx) }), nil
}

// instantPSP charges at once. Nothing that is measured asks anything else of it.
type instantPSP struct{ payments.PSP }

func (instantPSP) Charge(_ context.Context, r psp.ChargeRequest) (psp.Charge, error) {
	return psp.Charge{
		ID:        "ch_" + r.Key,
		Reference: r.Reference,
		Amount:    r.Amount,
		Currency:  r.Currency,
		State:     psp.Succeeded,
	}, nil
}

type silentPush struct{}

func (silentPush) Send(context.Context, push.Notification) error { return nil }

type acceptAll struct{}

func (acceptAll) Send(context.Context, queue.Message) error { return nil }
