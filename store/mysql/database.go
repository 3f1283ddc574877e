package mysql

import (
	"cmp"
	"context"
	"database/sql"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
	"github.com/retryproof/retryproof/store/internal/sweep"
)

// database implements store.DB on connections borrowed from the application's pool.
type database struct {
	*store.Instance
	handle   *sql.DB
	config   Config
	dialect  sqltable.MySQL
	settings *settings
	tables   *sync.Map // maps each *store.Schema to its *table of cached SQL fragments
	sweep    sweep.Trigger
	serverID *atomic.Int64 // of the primary that the store has last seen; unused on Vitess

	seal      *atomic.Pointer[seal] // the latest that was read; nil on Vitess and with Config.SkipSchemaCheck
	sealBroke chan struct{}         // wakes maintainSeal
	detaching *atomic.Bool          // see [Store.RecordCopy]

	shards *atomic.Pointer[map[string]store.DB]
	shard  string // set in the copy of the database that is a view of one shard, such as "shop:-80"

	lockWaits *sqltable.LockWaits // unused on Vitess

	grouped bool // set in the copy that runs group commits
}

// bound returns a context that expires after Config.Timeout plus wait, the time that the call may
// spend waiting for locks.
func (d *database) bound(ctx context.Context, wait time.Duration) (context.Context, context.CancelFunc) {
	limit := d.config.Timeout + wait
	if deadline, ok := ctx.Deadline(); ok && deadline.Sub(clock.System().Now()) <= limit {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, limit)
}

// sweepOnRequest pings the pool's idle connections whenever a call has lost its connection, and
// closes those that do not respond. It runs until ctx is canceled.
func (d *database) sweepOnRequest(ctx context.Context) {
	d.sweep.Serve(ctx, sweep.Interval, func() {
		// The timeout can be short, because a false alarm only costs a new connection.
		ctx, cancel := context.WithTimeout(ctx, d.config.Timeout/5)
		defer cancel()
		sweep.Idle(ctx, d.handle, "SELECT 1")
	})
}

// List implements store.DB on a connection borrowed from the pool.
func (d *database) List(ctx context.Context, l store.List) ([]store.Row, error) {
	ctx, cancel := d.bound(ctx, 0)
	defer cancel()

	c, err := d.acquire(ctx, d.target(store.Key{Table: l.Table}))
	if err != nil {
		return nil, err
	}
	defer c.release(ctx)
	return c.List(ctx, l)
}

// Read implements store.DB. If one SELECT cannot read all the keys, it uses a transaction.
func (d *database) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	ctx, cancel := d.bound(ctx, 0)
	defer cancel()

	return store.ReadSorted(keys, func(keys []store.Key) ([]store.Row, error) {
		c, err := d.acquire(ctx, d.target(keys...))
		if err != nil {
			return nil, err
		}
		defer c.release(ctx)

		if readLength(keys) < len(keys) { // Several statements must share a snapshot.
			c.expireWith(ctx)
			if err := c.begin(ctx, store.RepeatableRead); err != nil {
				return nil, err
			}
			// release discards a connection whose transaction is marked as open. This transaction
			// writes nothing, so let release commit it, by restoring autocommit, and keep the
			// connection.
			c.open = false
		}
		return c.Read(ctx, keys)
	})
}

// Update implements store.DB: each attempt runs op in a new transaction, on a connection borrowed
// from the pool.
func (d *database) Update(ctx context.Context, op store.Op) error {
	wait := cmp.Or(op.Wait, d.config.LockTimeout)
	ctx, cancel := d.bound(ctx, wait)
	defer cancel()

	if d.settings.vitess { // It has its own timeouts.
		return d.update(ctx, op, wait)
	}
	return d.lockWaits.Run(ctx, wait, func(timeout time.Duration) error {
		// The application's transactions may have left only this connection, so give it back each second.
		return d.update(ctx, op, min(timeout, time.Second))
	})
}

func lockTimedOut(err error) bool { return number(err) == erLockTimeout || number(err) == erLockNowait }

// update runs op, which waits for a lock for at most wait.
func (d *database) update(ctx context.Context, op store.Op, wait time.Duration) error {
	return store.Run(ctx, d.Instance, op, func(ctx context.Context) (store.Session, error) {
		c, err := d.acquire(ctx, d.target(op.Reads...))
		if err != nil {
			return nil, err
		}

		c.setTimeout("innodb_lock_wait_timeout", wait)
		c.setTimeout("lock_wait_timeout", wait)
		c.setTimeout("wait_timeout", d.config.Timeout+time.Second) // An update idles only between statements.

		// READ COMMITTED does not lock the gaps around absent rows.
		isolation := store.ReadCommitted
		if d.settings.vitess {
			// On Vitess, setting a session variable would make every update depend on the first shard
			// being up. So keep the default isolation level.
			isolation = d.settings.isolation
		}
		if wait <= store.ShortWait { // The shortest lock timeout is a second.
			c.noWait = " NOWAIT"
		}
		c.avoidGaps = isolation == store.RepeatableRead

		// On Vitess, locate may first have to find the shard key of the rows.
		if err = c.locate(ctx, op.Reads); err == nil {
			err = c.begin(ctx, isolation)
		}
		if err != nil {
			c.release(ctx)
			return nil, err
		}
		return session{c}, nil
	})
}

// session is a store.Session that runs one update in its own transaction.
type session struct{ conn *conn }

func (s session) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	rows, err := nestedSession{&s.conn.executor}.Read(ctx, keys)
	return rows, retryDeadlock(err)
}

// ReadUnlocked implements store.Op.SkipLocked.
func (s session) ReadUnlocked(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	rows, err := s.conn.read(ctx, keys, " FOR UPDATE SKIP LOCKED")
	return rows, retryDeadlock(err)
}

func (s session) Write(ctx context.Context, writes []store.Write) error {
	defer s.Abort(ctx)
	return retryDeadlock(s.conn.Commit(ctx, writes))
}

// Abort implements store.Session: it rolls back unless the transaction has ended, and releases the
// connection.
func (s session) Abort(ctx context.Context) {
	if s.conn.open {
		_, _ = s.conn.Rollback(ctx, nil) // On failure, release closes the connection.
	}
	s.conn.release(ctx)
}

// retryDeadlock converts a deadlock error to store.ErrRaced, which makes store.Run retry. In
// InnoDB, even concurrent inserts of one key can deadlock.
func retryDeadlock(err error) error {
	if number(err) == erDeadlock {
		return store.ErrRaced
	}
	return err
}
