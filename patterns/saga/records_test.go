package saga_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

func TestStart_RejectsInvalidRequests(t *testing.T) {
	t.Parallel()
	runner := newFixture(t).runner(booking(new(error)))
	for what, s := range map[string]saga.Start{
		"a large input": {ID: "o_1", Name: "booking", Input: make([]byte, saga.MaxInputBytes+1)},
		"no name":       {ID: "o_1"},
	} {
		_, err := runner.Start(t.Context(), s)
		check(t, what, retrytype.CodeOf(err), retrytype.CodeInvalid)
	}
}

func TestRun_HangingSagasDoNotDelayOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, err := retryproof.New(memory.New(), retryproof.Config{Service: "test"})
		check(t, "the error", err, nil)

		var calls atomic.Int64
		step := saga.Step{Name: "seat", Action: func(ctx context.Context, c saga.Call) ([]byte, error) {
			if calls.Add(1); c.SagaID == "healthy" {
				return nil, nil
			}
			return nil, clock.System().Sleep(ctx, time.Hour)
		}}
		r, err := saga.New(client, saga.Config{CallTimeout: time.Minute}, saga.Definition{Name: "order", Steps: []saga.Step{step}})
		check(t, "the error", err, nil)

		var running sync.WaitGroup
		running.Go(func() { _ = client.Run(t.Context()) })
		t.Cleanup(running.Wait)
		for _, id := range []retrytype.ID{"a", "b", "c", "d", "e", "f", "g", "h", "i", "healthy"} {
			_, err := r.Start(t.Context(), saga.Start{ID: id, Name: "order"})
			check(t, "the error", err, nil)
			_ = clock.System().Sleep(t.Context(), time.Second)
		}

		rec, _ := r.Read(t.Context(), "healthy")
		check(t, "the state", rec.State, saga.Completed)

		_ = clock.System().Sleep(t.Context(), 45*time.Second)
		check(t, "calls while leases are renewed", calls.Load(), 10)
	})
}

func TestRun_ShutdownStartsNoStep(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, err := retryproof.New(memory.New(), retryproof.Config{Service: "test"})
		check(t, "the error", err, nil)

		// Shutdown would interrupt the second step, and use up its only attempt.
		slow := func(ctx context.Context, _ saga.Call) ([]byte, error) {
			return nil, clock.System().Sleep(ctx, 7*time.Second)
		}
		steps := []saga.Step{{Name: "seat", Action: slow, Cancel: done}, {Name: "pay", Action: slow, Cancel: done, MaxAttempts: 1}}
		r, err := saga.New(client, saga.Config{}, saga.Definition{Name: "order", Steps: steps})
		check(t, "the error", err, nil)
		_, err = r.Start(t.Context(), saga.Start{ID: "o_1", Name: "order"})
		check(t, "the error", err, nil)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		check(t, "the error", client.Run(ctx), nil)

		rec, err := r.Advance(t.Context(), "o_1")
		check(t, "the error", err, nil)
		check(t, "the state", rec.State, saga.Completed)
	})
}
