//go:build integration

package postgres_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store"
)

// Each update adds one row and holds a common lock, so its query must show the row of every earlier one.
func TestUpdate_ListsSeeThePreviousHolderOfTheLock(t *testing.T) {
	t.Parallel()
	type ticket struct{ number, uses int }
	tickets := store.NewTable("tickets", func(r *ticket, c *store.Columns) {
		store.Int(c, "number", &r.number)
		c.Key()
		c.Changes()
		store.Int(c, "uses", &r.uses)
	})
	config := testConfig(t)
	config.URL = testservice.Postgres(t)
	config.Tables = append(config.Tables, tickets.Schema)
	db := open(t, config)

	must(t, db.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error {
		tickets.Insert(tx, &ticket{number: -1})
		return nil
	}}))
	lock := tickets.At(store.N(-1))
	others := store.List{Table: tickets.Schema, After: lock.Values(), Limit: 100}

	const updates = 20
	seen := make([]int, updates)
	var running sync.WaitGroup
	for i := range updates {
		running.Go(func() {
			op := store.Op{Reads: []store.Key{lock}, Lists: []store.List{others}}
			op.Decide = func(tx *store.Tx) error {
				seen[i] = len(tx.Listed()[0])
				tickets.Insert(tx, &ticket{number: i})
				return nil
			}
			if err := db.Update(t.Context(), op); err != nil {
				t.Error(err)
			}
		})
	}
	running.Wait()

	slices.Sort(seen)
	for i, n := range seen {
		if n != i {
			t.Fatalf("the updates have seen %v rows, want each number from 0 to %d", seen, updates-1)
		}
	}
}

// Every worker's relay gets each hint, so they race for single events, and for their groups' messages.
func TestRelays_KeepTheOrderOfSingleEventsAcrossWorkers(t *testing.T) {
	t.Parallel()
	address, config := testservice.Postgres(t), testConfig(t)
	web := newProcess(t, address, config, time.Second)
	for range 3 {
		worker := newProcess(t, address, config, time.Second)
		worker.began = web.began
		worker.run()
	}

	// Up to three events are on their way, so that some find their group empty and some do not.
	next := 0
	for i := range 90 {
		web.transact(func(ctx context.Context, tx pgx.Tx) error {
			return web.client.Publish(ctx, tx, retryproof.Event{Type: fmt.Sprint("step-", i), Group: "order-1"})
		})
		for ; next <= i && i-next >= 2-i%3; next++ {
			web.wantBegan(fmt.Sprint("step-", next))
		}
	}
}
