package explore

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/sim"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/sqlite"
)

// Worlds runs one world after another, each on an empty store.
type Worlds struct {
	// db is emptied between two worlds: opening one, with its tables and its statements, takes as long as a small
	// world. It is nil for the simulator's own in memory.
	db interface {
		store.DB
		io.Closer
	}
}

// OpenWorlds opens the store that explore's --store names. In a simulation a
// driver must not wait: a held lock is a conflict.
func OpenWorlds(ctx context.Context, url string) (w Worlds, err error) {
	switch {
	case url == "memory":
		return w, nil
	case url == "sqlite":
		w.db, err = sqlite.Open(ctx, sqlite.Config{Path: ":memory:", Tables: payments.Tables(), Migrate: true, BusyTimeout: -1, Readers: 1})
	case open.IsPostgres(url):
		w.db, err = postgres.Open(ctx, postgres.Config{URL: url, Tables: payments.Tables(), Migrate: true, LockTimeout: time.Millisecond, MaxGroup: 1})
	default:
		return w, cli.Misusef("--store %q: explore takes memory, sqlite or postgres://…", cli.Redacted(url))
	}
	if err != nil {
		return w, open.StoreError(err)
	}
	for _, t := range payments.Tables() { // a proxy, or a service with keys, has some of them and no payment
		there, err := w.db.List(ctx, store.List{Table: t, Limit: 1})
		if len(there) > 0 {
			err = cli.Misusef("--store must be an empty database: explore deletes everything in it between two worlds")
		}
		if err != nil {
			return w, errors.Join(err, w.db.Close())
		}
	}
	return w, nil
}

// Run runs the world of a seed, and leaves the store empty.
func (w Worlds) Run(ctx context.Context, seed uint64, twins []sim.Mutant) (sim.Result, error) {
	p := sim.PlanOf(seed)
	p.Mutants = twins
	if w.db == nil {
		return sim.Run(p)
	}
	p.Stores = new(payments.In(w.db))
	r, err := sim.Run(p)
	return r, errors.Join(err, store.Empty(context.WithoutCancel(ctx), w.db, payments.Tables()))
}

// Close closes the store.
func (w Worlds) Close() {
	if w.db != nil {
		_ = w.db.Close() // nothing is in it
	}
}
