package postgres

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// A sender runs the store's statements in the application's transaction, with pgx or database/sql.
type sender interface {
	// read runs b, and then reads the rows of the sorted keys.
	read(ctx context.Context, b *pgx.Batch, keys []store.Key, lock bool) ([]store.Row, error)

	// queue adds the SQL for the sorted writes to b.
	queue(b *pgx.Batch, writes []store.Write)

	// write runs b, and returns the number of rows that its last statement has affected.
	write(ctx context.Context, b *pgx.Batch) (int64, error)

	// Exec runs statements without preparing them, which an aborted transaction could not.
	Exec(ctx context.Context, statements string) error
}

// txRows implements apptx.Rows: it accesses the store's tables inside a pgx transaction.
type txRows struct {
	db      *database
	tx      querier
	foreign bool // as in nestedSession
}

func (r txRows) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	return r.read(ctx, &pgx.Batch{}, keys, false)
}

func (r txRows) List(ctx context.Context, l store.List) ([]store.Row, error) {
	b := &pgx.Batch{}
	if l.Summary != nil { // an aggregate may need a scan
		return r.db.list(ctx, r.tx, b, l)
	}

	var rows []store.Row
	withIndexScans(b, func() { r.db.queueList(b, l, &rows) })
	err := r.db.send(ctx, r.tx, b)
	return rows, err
}

func (r txRows) Session(context.Context) (store.Session, error) {
	return &nestedSession{db: r.db, tx: r, foreign: r.foreign}, nil
}

func (r txRows) Exec(ctx context.Context, statements string) error {
	_, err := r.tx.Exec(ctx, statements)
	return err
}

func (r txRows) read(ctx context.Context, b *pgx.Batch, keys []store.Key, lock bool) ([]store.Row, error) {
	rows := r.queueSelect(b, keys, lockIf(lock))
	return rows, r.db.send(ctx, r.tx, b)
}

// queueSelect is [database.queueSelect] for the application's connection.
func (r txRows) queueSelect(b *pgx.Batch, keys []store.Key, mode readMode) (rows []store.Row) {
	if len(keys) > 0 {
		withIndexScans(b, func() { rows = r.db.queueSelect(b, keys, mode, allocateRow) })
	}
	return rows
}

func (r txRows) queue(b *pgx.Batch, writes []store.Write) {
	if !slices.ContainsFunc(writes, findsRow) {
		r.db.queue(b, writes, false)
		return
	}
	withIndexScans(b, func() { r.db.queue(b, writes, false) })
}

// write sends b, which must not be empty, and returns the number of rows that its last statement
// affected.
func (r txRows) write(ctx context.Context, b *pgx.Batch) (affected int64, err error) {
	b.QueuedQueries[b.Len()-1].Exec(func(tag pgconn.CommandTag) error {
		affected = tag.RowsAffected()
		return nil
	})
	err = r.db.send(ctx, r.tx, b)
	return affected, err
}

const (
	setSavepoint     = "SAVEPOINT retryproof"
	releaseSavepoint = "RELEASE SAVEPOINT retryproof"
)

// nestedSession is a store.Session that runs one update inside the application's transaction.
//
// A savepoint lets the transaction survive a duplicate key, and frees the locks of an update that
// writes nothing. But each one that locks or writes takes a transaction ID, and more than 64 in one
// transaction slow down every other session. So the inserts that applications make in loops use none.
type nestedSession struct {
	db      *database
	tx      sender
	foreign bool // the application began the transaction, and may have ended it
	open    bool // the savepoint is set
}

// underSavepoint returns a new batch that begins by setting the update's savepoint, unless that is
// already set.
func (s *nestedSession) underSavepoint() *pgx.Batch {
	b := &pgx.Batch{}
	if !s.open {
		s.open = true
		b.Queue(setSavepoint)
	}
	return b
}

// withoutSavepoint returns a new batch for a write that needs no savepoint. If the application
// began the transaction (foreign), the batch first checks that it is still open.
func (s *nestedSession) withoutSavepoint() *pgx.Batch {
	b := &pgx.Batch{}

	// Outside a transaction, a write would commit by itself. An empty savepoint fails there, and
	// takes no transaction ID.
	if s.foreign {
		b.Queue(setSavepoint)
		b.Queue(releaseSavepoint)
	}
	return b
}

func (s *nestedSession) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	return s.tx.read(ctx, s.underSavepoint(), keys, true)
}

func (s *nestedSession) Write(ctx context.Context, writes []store.Write) error {
	err := s.write(ctx, writes)
	if err != nil {
		s.Abort(ctx)
	}
	return err
}

// write applies writes inside the application's transaction. A duplicate key would abort that
// transaction, so the writes normally run under a savepoint.
//
// Many savepoints slow the server down. So unless a read has already set one (s.open), two cases
// avoid it: inserts that cannot be duplicates, and a single insert, which can use ON CONFLICT DO
// NOTHING.
func (s *nestedSession) write(ctx context.Context, writes []store.Write) error {
	if err := checkSize(writes); err != nil {
		return err
	}

	// A row that the database numbers cannot be a duplicate.
	allNumbered := !slices.ContainsFunc(writes, func(w store.Write) bool { return !s.db.Numbers(w) })
	if !s.open && allNumbered {
		b := s.withoutSavepoint()
		s.tx.queue(b, writes)
		_, err := s.tx.write(ctx, b)
		return err
	}
	if !s.open && len(writes) == 1 && writes[0].Insert {
		return s.insert(ctx, writes[0])
	}

	b := s.underSavepoint()
	s.tx.queue(b, writes)
	b.Queue(releaseSavepoint)
	_, err := s.tx.write(ctx, b)
	return err
}

// insert inserts one row without a savepoint, using ON CONFLICT DO NOTHING. If the key exists, it
// returns store.ErrRaced, and the transaction remains usable.
func (s *nestedSession) insert(ctx context.Context, w store.Write) error {
	b := s.withoutSavepoint()
	rows := []store.Row{w.Row}
	s.db.statements(w.Key.Table).tryInsert.queue(b, rows, filled(rows))

	inserted, err := s.tx.write(ctx, b)
	if err != nil {
		return err
	}
	if inserted == 0 {
		return store.ErrRaced
	}
	return nil
}

func (s *nestedSession) Abort(ctx context.Context) {
	if !s.open {
		return
	}

	ctx, cancel := sqltable.CleanupContext(ctx)
	defer cancel()

	// If this fails, the transaction is aborted and cannot commit.
	_ = s.tx.Exec(ctx, "ROLLBACK TO SAVEPOINT retryproof; "+releaseSavepoint)
}

// maxUpdateBytes keeps a statement well below the protocol's limit of 1 GiB, even in hexadecimal.
// Exceeding that would close the connection.
const maxUpdateBytes = 256 << 20

func checkSize(writes []store.Write) error {
	size := 0
	for _, w := range writes {
		for _, value := range w.Row {
			size += len(value.Text)
		}
	}
	if size > maxUpdateBytes {
		return store.TooLarge(fmt.Sprintf("postgres: the update has %d bytes; the limit is %d MiB", size, maxUpdateBytes>>20))
	}
	return nil
}
