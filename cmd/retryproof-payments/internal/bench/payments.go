package bench

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest" //nolint:depguard // the benchmark plays the provider and the client
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store"
)

// rig holds the database and queue that the benchmarks share, and builds the function that each one
// measures. The card processor and push provider are stubs that return immediately.
type rig struct {
	db store.DB
	// second is the database handle for duplicate requests. On PostgreSQL it is opened separately
	// from db, to simulate a second server process.
	second  store.DB
	queue   queue.Queue // the message broker given by --queue, or nil
	clients int
	runID   string // random prefix that keeps idempotency keys unique across benchmark runs
}

func (r *rig) key(client, n int) string { return fmt.Sprintf("%s-%d-%d", r.runID, client, n) }

// prepare sets up the named benchmark and returns the function to measure. The "relay" and
// "workers" benchmarks consume a backlog of events, which prepare creates by sending payments for
// the duration fill.
func (r *rig) prepare(ctx context.Context, name string, fill time.Duration) (operation, error) {
	switch name {
	case "once":
		return r.once()
	case "operations", "duplicates":
		return r.operations(name == "duplicates")
	case "inbox":
		return r.subscriber(creditMerchant)
	case "dedup":
		return r.subscriber(ignoreMessage)
	}

	system, err := r.newSystem(name)
	if err != nil {
		return nil, err
	}
	pay := one(func(ctx context.Context, client, n int) error { return r.pay(ctx, system, client, n) })

	switch name {
	case "payments":
		return pay, nil
	case "replays":
		replay := func(ctx context.Context, client, _ int) (int, error) { return pay(ctx, client, 0) }
		_, err := measure(ctx, cpuClock{}, r.clients, 0, replay) // stores one response per client
		return replay, err
	}

	if _, err := measure(ctx, cpuClock{}, 64, fill, pay); err != nil {
		return nil, fmt.Errorf("bench: create payments to fill the outbox: %w", err)
	}
	relay := untilEmpty(system.RelayOnce)
	if name == "relay" {
		return relay, nil
	}

	_, err = measure(ctx, cpuClock{}, 1, time.Hour, relay) // moves the backlog to the queue
	return untilEmpty(func(ctx context.Context, _ int) (int, error) { return system.WorkOnce(ctx) }), err
}

func (r *rig) newSystem(benchmark string) (system *payments.System, err error) {
	q := r.queue
	if q == nil && benchmark == "relay" {
		q = &syntheticQueue{}
	} else if q == nil {
		if q, err = queuememory.New(clock.System(), queuememory.Config{}); err != nil {
			return nil, err
		}
	}

	deps := payments.Deps{
		DB:           r.db,
		Queue:        q,
		PSP:          instantPSP{},
		Push:         discardPush{},
		Authenticate: func(string) (string, bool) { return "u1", true },
	}

	return payments.New(deps, payments.Config{Relays: r.clients})
}

// pay sends one payment through the HTTP handler, without a network.
func (r *rig) pay(ctx context.Context, system *payments.System, client, n int) error {
	key := r.key(client, n)
	body, err := json.Marshal(map[string]any{
		"order_id":       key,
		"amount":         amount,
		"currency":       "USD",
		"payment_method": "pm_1",
		"merchant_id":    merchantID(client),
	})
	if err != nil {
		return err
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "/payments", bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer bench")
	req.Header.Set("Idempotency-Key", key)

	resp := httptest.NewRecorder()
	system.Handler().ServeHTTP(resp, req)
	if resp.Code != http.StatusCreated {
		return fmt.Errorf("bench: payment returned %d: %s", resp.Code, resp.Body)
	}

	return nil
}

// untilEmpty adapts step for a benchmark that drains a backlog. The returned function reports
// errNoWork as soon as step processes nothing, which ends that benchmark client's measurement.
func untilEmpty(step func(ctx context.Context, client int) (int, error)) operation {
	return func(ctx context.Context, client, _ int) (int, error) {
		done, err := step(ctx, client)
		if err == nil && done == 0 {
			err = errNoWork
		}
		return done, err
	}
}

// instantPSP is a stub card processor that immediately approves every charge. No benchmark calls
// its other methods.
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

type discardPush struct{}

func (discardPush) Send(context.Context, push.Notification) error { return nil }
