package postgres

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/apptx"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// durableCommit is the statement that overrides synchronous_commit=off for one transaction. The
// store's commits must survive a server crash, because callers go on to call external services or
// respond to clients.
const durableCommit = "SET LOCAL synchronous_commit = on"

// Update implements store.DB: each attempt runs op in a new transaction on a private connection.
func (d *database) Update(ctx context.Context, op store.Op) error {
	wait := cmp.Or(op.Wait, d.config.LockTimeout)
	ctx, cancel := d.bound(ctx, wait)
	defer cancel()

	return d.lockWaits.Run(ctx, wait, func(timeout time.Duration) error {
		return store.Run(ctx, &d.Instance, op, func(ctx context.Context) (store.Session, error) {
			return d.begin(ctx, timeout)
		})
	})
}

// lockTimedOut reports whether err is a lock timeout, 55P03. If the timeout expires just as one lock is
// granted and the statement needs another, PostgreSQL reports a cancellation, 57014, instead.
func lockTimedOut(err error) bool { return hasClass(apptx.SQLState(err), "55P03", "57014") }

// writeSpeculative commits writes in one round trip, on the condition that the cached rows they are
// based on are current. It implements [store.GroupConfig.WriteSpeculative].
func (d *database) writeSpeculative(ctx context.Context, writes []store.Write) error {
	ctx, cancel := d.bound(ctx, store.ShortWait)
	defer cancel()

	decidedOn := d.primary.Load()
	s, err := d.begin(ctx, store.ShortWait)
	if err != nil {
		return err
	}

	// Connecting may have revealed a failover. The updates must then decide again, because they may
	// depend on [Store.Lineage].
	if d.primary.Load() != decidedOn {
		s.Abort(ctx)
		return store.ErrRaced
	}
	s.speculative = true
	return s.Write(ctx, writes)
}

// query calls read with one of the store's private connections. Those have a short lock timeout, so
// query retries while a migration locks a table.
func (d *database) query(ctx context.Context, read func(context.Context, *pgxpool.Conn) ([]store.Row, error)) (rows []store.Row, err error) {
	ctx, cancel := d.bound(ctx, 0)
	defer cancel()

	err = retryLocked(ctx, store.ShortWait, func() error {
		conn, err := d.acquire(ctx, d.pool)
		if err != nil {
			return err
		}
		defer func() { d.release(ctx, conn, err) }()

		rows, err = read(ctx, conn)
		return err
	})
	return rows, err
}

// read returns one row per key from one snapshot, in one round trip on a private connection.
func (d *database) read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	return store.ReadSorted(keys, func(keys []store.Key) ([]store.Row, error) {
		return d.query(ctx, func(ctx context.Context, conn *pgxpool.Conn) ([]store.Row, error) {
			// Each table has its own SELECT, and all must use the same snapshot.
			snapshot := keys[0].Table != keys[len(keys)-1].Table

			b := &pgx.Batch{}
			if snapshot {
				b.Queue("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
			}
			if d.config.Pooled {
				// A pooler may route each call to a different server, so check that this one is the
				// primary.
				b.Queue(d.primary.Load().check)
			}
			rows := d.queueSelect(b, keys, lockIf(false), allocateRow)
			if snapshot {
				b.Queue("COMMIT")
			}
			return rows, d.send(ctx, conn, b)
		})
	})
}

// List implements store.DB on a private connection. Behind a pooler, it first checks that the
// server is the primary. Otherwise it lets an aggregate use a bitmap scan, which private
// connections disable.
func (d *database) List(ctx context.Context, l store.List) ([]store.Row, error) {
	return d.query(withoutPing(ctx, pollGap), func(ctx context.Context, conn *pgxpool.Conn) ([]store.Row, error) {
		b := &pgx.Batch{}
		if d.config.Pooled {
			b.Queue(d.primary.Load().check)
		} else if l.Summary != nil {
			b.Queue(preferBitmapScan)
		}
		return d.list(ctx, conn, b, l)
	})
}

// session is a store.Session that runs one update in a transaction on one of the store's private
// connections.
type session struct {
	db          *database
	conn        *pgxpool.Conn
	next        *pgx.Batch // statements for the next round trip
	speculative bool       // rows came from a cache, so UPDATEs must check that their versions are current
	err         error      // error of the last round trip
	newRow      rowSource
}

// BorrowRows lets store.Run reuse the memory of the session's rows.
func (s *session) BorrowRows(newRow func(width int) store.Row) { s.newRow = newRow }

// begin acquires a private connection for one update, which waits at most wait for a lock. It sends
// nothing yet: BEGIN and the settings are queued for the session's first round trip.
func (d *database) begin(ctx context.Context, wait time.Duration) (*session, error) {
	conn, err := d.acquire(ctx, d.pool)
	if err != nil {
		return nil, err
	}

	b := &pgx.Batch{}
	b.Queue("BEGIN ISOLATION LEVEL READ COMMITTED")
	// A direct connection already has a lock timeout of ShortWait.
	if d.config.Pooled || wait != store.ShortWait {
		b.Queue(fmt.Sprintf("SET LOCAL lock_timeout = %d", max(wait.Milliseconds(), 1)))
	}
	if d.config.Pooled {
		// A pooler may route each transaction to a different server.
		b.Queue(d.primary.Load().check+", set_config('idle_in_transaction_session_timeout', $1, true)", d.idleTimeout())
	}
	if d.settings.asyncCommit {
		b.Queue(durableCommit)
	}
	return &session{db: d, conn: conn, next: b, newRow: allocateRow}, nil
}

// Read implements store.Session: it reads and locks the rows, and sends any queued statements, such
// as BEGIN, in the same round trip.
func (s *session) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	b := s.next
	s.next = &pgx.Batch{}

	rows := s.db.queueSelect(b, keys, lockIf(true), s.newRow)
	s.err = s.db.send(ctx, s.conn, b)
	return rows, s.err
}

// ReadUnlocked implements store.Op.SkipLocked.
func (s *session) ReadUnlocked(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	b := s.next
	s.next = &pgx.Batch{}

	rows := s.db.queueSelect(b, keys, skipLocked, s.newRow)
	s.err = s.db.send(ctx, s.conn, b)
	return rows, s.err
}

// ReadAndList implements store.Op.Lists. Under READ COMMITTED each query takes a new snapshot, which
// includes the commit of the previous holder of the locks.
func (s *session) ReadAndList(ctx context.Context, keys []store.Key, lists []store.List) ([]store.Row, [][]store.Row, error) {
	b := s.next
	s.next = &pgx.Batch{}

	rows := s.db.queueSelect(b, keys, lockIf(true), s.newRow)
	listed := make([][]store.Row, len(lists))
	for i, l := range lists {
		s.db.queueList(b, l, &listed[i])
	}
	s.err = s.db.send(ctx, s.conn, b)
	return rows, listed, s.err
}

// Write implements store.Session: it sends the writes and COMMIT in one round trip.
func (s *session) Write(ctx context.Context, writes []store.Write) error {
	defer s.Abort(ctx) // Releases the connection, and rolls back only if the commit failed.

	s.db.queue(s.next, writes, s.speculative)
	s.next.Queue("COMMIT")
	err := s.conn.SendBatch(ctx, s.next).Close()
	s.err = s.db.checkReplicated(s.conn.Conn(), classifyCommitError(err))
	return s.err
}

func (s *session) Abort(ctx context.Context) {
	rollback(ctx, s.conn.Conn())
	s.db.release(ctx, s.conn, s.err)
}

// Transaction states reported by pgconn.PgConn.TxStatus.
const (
	txIdle   = 'I'
	txActive = 'T'
	txFailed = 'E'
)

// rollback ends the open transaction, if any. If that fails, the pool discards the connection.
func rollback(ctx context.Context, conn *pgx.Conn) {
	if conn.IsClosed() || conn.PgConn().TxStatus() == txIdle {
		return
	}

	ctx, cancel := sqltable.CleanupContext(ctx)
	defer cancel()
	_, _ = conn.Exec(ctx, "ROLLBACK")
}
