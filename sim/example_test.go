package sim_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/sim"
	"github.com/retryproof/retryproof/store"
)

// This example tests a transfer service against crashes, lost responses and duplicate requests. It
// is safe if the bank deduplicates by idempotency key. If not, the simulator finds a double transfer.
func ExampleExploreHandler() {
	for _, honorsKeys := range []bool{true, false} {
		violation, err := sim.ExploreHandler(1, 200, func() sim.Subject {
			return transferService(&bank{honorsKeys: honorsKeys}, time.Hour)
		})
		fmt.Printf("bank honors keys: %v, violation: %v, error: %v\n", honorsKeys, violation != nil, err)
	}
	// Output:
	// bank honors keys: true, violation: false, error: <nil>
	// bank honors keys: false, violation: true, error: <nil>
}

// bank is the external system. Its state survives the service's crashes.
type bank struct {
	honorsKeys bool
	keys       []string
	invoices   []string // one entry per transfer
}

func (b *bank) transfer(key, invoice string) error {
	if !b.honorsKeys || !slices.Contains(b.keys, key) {
		b.keys = append(b.keys, key)
		b.invoices = append(b.invoices, invoice)
	}
	return nil
}

// check verifies that no invoice is paid twice and that every confirmed invoice is paid.
func (b *bank) check(confirmed []int) error {
	for i, invoice := range b.invoices {
		if slices.Contains(b.invoices[:i], invoice) {
			return fmt.Errorf("invoice %s was paid twice", invoice)
		}
	}
	for _, n := range confirmed {
		if !slices.Contains(b.invoices, fmt.Sprint(n)) {
			return fmt.Errorf("invoice %d was confirmed but not paid", n)
		}
	}
	return nil
}

func transferService(b *bank, retryFor time.Duration) sim.Subject {
	return sim.Subject{
		Handler: func(env sim.Env) (http.Handler, error) { return transferHandler(env, b, retryFor) },
		Request: func(n int) sim.Message { return sim.Message{Path: fmt.Sprint("/transfers?invoice=", n)} },
		Check:   b.check,
	}
}

func transferHandler(env sim.Env, b *bank, retryFor time.Duration) (http.Handler, error) {
	client, err := retryproof.New(env.DB, retryproof.Config{
		Service: "transfers",
		Logger:  slog.New(slog.DiscardHandler),
		Clock:   env.Clock,
		Rand:    env.Rand,
	})
	if err != nil {
		return nil, err
	}

	transfer, err := retryproof.Define(client, "transfer", retryproof.Operation[store.DB, string, string, string]{
		Call: func(ctx context.Context, key, invoice string) (string, error) {
			return "paid", env.External(ctx, "transfer", func() error { return b.transfer(key, invoice) })
		},
		RetryFor: retryFor,
	})
	if err != nil {
		return nil, err
	}

	for _, task := range client.Tasks() {
		env.Poll(task.Interval, task.RunOnce)
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		scope := retrytype.Scope{Caller: "u1", Key: retrytype.Key(r.Header.Get("Idempotency-Key"))}
		if _, err := transfer.Do(r.Context(), scope, r.FormValue("invoice")); err != nil {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		w.WriteHeader(http.StatusCreated)
	}), nil
}
