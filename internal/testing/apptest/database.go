package apptest

import (
	"context"
	"math"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/restore"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// Account is the application's own table.
type Account struct {
	Name    string
	Balance int
}

// Accounts holds the balances by which tests count effects.
var Accounts = store.NewTable("accounts", func(a *Account, c *store.Columns) {
	store.Text(c, "name", &a.Name)
	c.Key()
	c.Sums()
	store.Int(c, "balance", &a.Balance)
})

// Credit adds amount to an account.
func Credit(ctx context.Context, db store.DB, name string, amount int) error {
	return db.Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
		Accounts.Add(tx, &Account{name, amount})
		return nil
	}})
}

// FaultyDB passes every store call, by name, through an optional interceptor. It fails the test T
// if a write breaks an invariant of an operation's record.
type FaultyDB struct {
	*memory.Store
	T         *testing.T
	Intercept func(name string, call func() error) error
	LastTx    atomic.Pointer[store.TxOptions]

	Lists, Listed atomic.Int64
	Timeline      atomic.Int64 // if set, the driver reports failovers, each of which increments it
	Loads         atomic.Int64 // with Timeline, how many loads of a dump the driver has detected

	gate *restore.Gate // of the client that writes, if that is known
}

// Lineage returns the text by which the library notices a failover or the load of a dump. It changes
// whenever Timeline or Loads does. While Timeline is zero it is "", as for a driver that reports neither.
func (f *FaultyDB) Lineage() string {
	timeline := f.Timeline.Load()
	if timeline == 0 {
		return ""
	}
	return core.NewLineage(strconv.FormatInt(timeline, 10), f.Loads.Load())
}

func (f *FaultyDB) call(name string, call func() error) error {
	if f.Intercept == nil {
		return call()
	}
	return f.Intercept(name, call)
}

// Update is intercepted under the name of op.
func (f *FaultyDB) Update(ctx context.Context, op store.Op) error {
	return f.call(op.Name, func() error { return checkedDB{f.Store, f}.Update(ctx, op) })
}

// checkedDB is a database or a transaction whose writes are checked.
type checkedDB struct {
	store.DB
	of *FaultyDB
}

func (c checkedDB) Update(ctx context.Context, op store.Op) error {
	var lostBefore time.Time
	if c.of.gate != nil {
		lostBefore = c.of.gate.Loss().RestoredAt()
	}
	op = engine.CheckWrites(op, lostBefore, func(err error) { c.of.T.Error(err) })
	return c.DB.Update(ctx, op)
}

// Within returns tx, with its writes checked.
func (f *FaultyDB) Within(tx store.DB) store.DB { return checkedDB{tx, f} }

// Read is intercepted under the name "read".
func (f *FaultyDB) Read(ctx context.Context, keys ...store.Key) (rows []store.Row, err error) {
	err = f.call("read", func() error {
		rows, err = f.Store.Read(ctx, keys...)
		return err
	})
	return rows, err
}

// List counts queries and the rows that they return.
func (f *FaultyDB) List(ctx context.Context, l store.List) ([]store.Row, error) {
	rows, err := f.Store.List(ctx, l)
	f.Lists.Add(1)
	f.Listed.Add(int64(len(rows)))
	return rows, err
}

// Transact is intercepted under the name in opts.
func (f *FaultyDB) Transact(ctx context.Context, opts store.TxOptions, fn func(context.Context, store.DB) error) error {
	f.LastTx.Store(&opts)
	return f.call(opts.Name, func() error { return f.Store.Transact(ctx, opts, fn) })
}

// On intercepts the next store call with the given name, and runs replace instead. replace receives
// the original call, and may run it now, later or never.
func (f *FaultyDB) On(name string, replace func(call func() error) error) {
	f.Intercept = func(called string, call func() error) error {
		if called != name {
			return call()
		}
		f.Intercept = nil
		return replace(call)
	}
}

// LoseAck commits the next call with the given name but reports it as unconfirmed. With outage,
// every later call fails.
func (f *FaultyDB) LoseAck(name string, outage bool) {
	f.Intercept = func(called string, call func() error) error {
		if err := call(); err != nil || called != name {
			return err
		}
		f.Intercept = nil
		if outage {
			f.Fail()
		}
		return store.Unconfirmed(ErrBoom)
	}
}

// Fail begins an outage, which lasts until Intercept is reset.
func (f *FaultyDB) Fail() {
	f.Intercept = func(string, func() error) error { return store.Unavailable(ErrBoom) }
}

// SwitchOver makes the driver report a failover.
func (a *App) SwitchOver() {
	a.Clock.Advance(time.Second)
	a.Database.Timeline.Add(1)
}

// Snapshot returns a function that takes the database back to its present state.
func (a *App) Snapshot() (rewind func()) {
	backup := memory.New()
	backup.SetID(a.Database.ID())
	for _, table := range append(retryproof.Tables(), Accounts.Schema) {
		rows, err := a.Database.Store.List(a.Context(), store.List{Table: table, Limit: math.MaxInt})
		a.Must(err)
		for _, row := range rows {
			a.Must(backup.Session().Write(a.Context(), []store.Write{{Key: table.Of(row), Row: row}}))
		}
	}
	return func() { a.Database.Store = backup }
}
