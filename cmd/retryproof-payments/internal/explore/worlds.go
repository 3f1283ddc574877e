package explore

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/drivers"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/sim"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/sqlite"
)

// worlds runs simulations in sequence, each on an empty database.
type worlds struct {
	// db is emptied after each simulation and reused, because opening a database takes as long as a
	// small simulation. It is nil for the in-memory store.
	db interface {
		store.DB
		io.Closer
	}
}

// openWorlds opens the database at url (--store) for running simulations. A simulation must not
// block, so the driver is configured to return a conflict error instead of waiting for a lock.
func openWorlds(ctx context.Context, url string) (w worlds, err error) {
	switch {
	case url == "memory":
		return w, nil
	case url == "sqlite":
		w.db, err = sqlite.Open(ctx, sqlite.Config{
			Path:        ":memory:",
			Tables:      app.Tables(),
			Migrate:     true,
			BusyTimeout: -1, // do not wait for a lock
			Readers:     1,
		})
	case open.IsPostgres(url):
		w.db, err = postgres.Open(ctx, postgres.Config{
			URL:         url,
			Tables:      app.Tables(),
			Migrate:     true,
			LockTimeout: time.Millisecond,
			MaxGroup:    1,
		})
	default:
		return w, cli.Misusef("--store %q is not supported; use memory, sqlite or a postgres:// URL", cli.Redacted(url))
	}
	if err != nil {
		return w, drivers.StoreError(err)
	}

	// Check every table: a database used by the proxy or the library has rows but no payments.
	for _, t := range app.Tables() {
		rows, err := w.db.List(ctx, store.List{Table: t, Limit: 1})
		if len(rows) > 0 {
			err = cli.Misusef("--store must be an empty database: explore deletes all rows after each seed")
		}
		if err != nil {
			return w, errors.Join(err, w.db.Close())
		}
	}
	return w, nil
}

// runPlan runs one simulation and empties the database afterwards.
func (w worlds) runPlan(ctx context.Context, p sim.Plan) (sim.Result, error) {
	if w.db == nil {
		return sim.Run(p)
	}
	p.DB = w.db
	r, err := sim.Run(p)
	return r, errors.Join(err, store.Empty(context.WithoutCancel(ctx), w.db, app.Tables()))
}

// Close closes the database that the simulations run on, if there is one.
func (w worlds) Close() {
	if w.db != nil {
		_ = w.db.Close() // the database is empty, so nothing can be lost
	}
}
