package mysql

import (
	"context"
	"slices"
	"strconv"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/apptx"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// executor runs the store's statements on a connection or transaction. It implements apptx.Rows.
type executor struct {
	db     *database
	target sqltable.Query

	// key is the shard key of the rows. It comes from a context, or else from the first row
	// that is read by its primary key.
	key string

	// seal is the one that the store knew before the first statement, or nil if it keeps none.
	seal *seal

	noWait string // " NOWAIT" if locking a row must fail rather than wait

	// failure is the error that prevents the transaction from committing, or nil.
	failure error

	// avoidGaps makes updates lock only the rows that exist in the transaction's snapshot, which
	// avoids InnoDB gap locks. It is true under REPEATABLE READ until nestedSession.Read finds a row
	// that has changed since the snapshot was taken, or a write fails.
	avoidGaps bool
}

// observe sets e.failure if err may have rolled back the transaction, and returns err. After a
// deadlock, MySQL rolls back but accepts further statements, so ignoring the error would commit
// half of the work.
func (e *executor) observe(err error) error {
	if err != nil && e.failure == nil && e.db.settings.mayHaveRolledBack(err) {
		e.failure = notDone(err)
	}
	return err
}

func (e *executor) Exec(ctx context.Context, statement string) error {
	_, err := e.target.ExecContext(ctx, statement)
	return e.observe(err)
}

// execAll runs the statements in order, and stops at the first error. After an error, later updates
// lock every key, instead of only the rows that exist in the transaction's snapshot.
func (e *executor) execAll(ctx context.Context, statements []string) error {
	for _, statement := range statements {
		if err := e.Exec(ctx, statement); err != nil {
			e.avoidGaps = false // A duplicate key may belong to a row that the snapshot lacks.
			return notDone(err)
		}
	}
	return nil
}

func (e *executor) Write(ctx context.Context, writes []store.Write) error {
	statements, err := e.writeStatements(ctx, writes)
	if err != nil {
		return err
	}
	return e.execAll(ctx, statements)
}

// List implements apptx.Rows: it runs the range query l, with the shard key of ctx if it has one.
func (e *executor) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if err := e.bind(ctx); err != nil {
		return nil, err
	}
	return sqltable.ListResult(l, func(t *store.Schema) ([]store.Row, error) {
		return e.scan(ctx, t, e.listQuery(l))
	})
}

func (e *executor) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	return e.read(ctx, keys, "")
}

func (e *executor) lock(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	return e.read(ctx, keys, " FOR UPDATE"+e.noWait)
}

// read returns one row per sorted key, nil if absent. It sends one SELECT for each batch of keys of
// one table. suffix is a locking clause such as " FOR UPDATE", or empty.
func (e *executor) read(ctx context.Context, keys []store.Key, suffix string) ([]store.Row, error) {
	// Use the shard key of ctx, if it has one.
	if err := e.bind(ctx); err != nil {
		return nil, err
	}

	rows := make([]store.Row, len(keys))
	for rest := keys; len(rest) > 0; {
		t, n := e.db.table(rest[0].Table), readLength(rest)
		q := newQuery("SELECT ", t.columns).from(t, rest[:n])
		q.add(" AND ", e.where(t), " LIMIT ", strconv.Itoa(n), suffix)
		rest = rest[n:]

		found, err := e.scan(ctx, t.Schema, q.String())
		if err != nil {
			return nil, err
		}
		for _, row := range found {
			if i, ok := slices.BinarySearchFunc(keys, t.Of(row), store.CompareKeys); ok {
				rows[i] = row
			}
			// If the executor has no shard key yet, adopt that of the first row found. Rows that the
			// update inserts are then stored with the same shard key.
			if e.key == "" && t.shardKey >= 0 {
				e.key = row[t.shardKey].Text
			}
		}
	}
	return rows, nil
}

// readLength returns how many keys at the start of the slice one SELECT can read: those of the same
// table, up to maxBatch.
func readLength(keys []store.Key) (n int) {
	for n < min(len(keys), maxBatch) && keys[n].Table == keys[0].Table {
		n++
	}
	return n
}

// scan runs a query for rows of t, and converts its error to a store error.
func (e *executor) scan(ctx context.Context, t *store.Schema, statement string) (rows []store.Row, err error) {
	defer func() {
		// The query's condition (onPrimary) overflows on purpose on any server but the known primary.
		if number(err) == erOutOfRange {
			e.failure = e.followPrimary(ctx)
			err = e.failure
		}
		err = notDone(e.observe(err))
	}()

	var plain sqltable.Dialect // MySQL returns binary columns unencoded.
	return plain.Scan(ctx, e.target, t, e.db.unshared(statement))
}

func (e *executor) Session(context.Context) (store.Session, error) {
	return nestedSession{e}, e.failure
}

// nestedSession is a store.Session that runs one update inside the application's transaction.
type nestedSession struct{ *executor }

// Read returns the rows for keys and locks them. Under REPEATABLE READ, locking an absent row locks
// the whole gap around it, and two transactions that then insert different keys deadlock. Read
// therefore locks only the rows that exist in the snapshot. If one of those has changed, the
// snapshot is stale and may also lack rows, so Read then locks all keys.
func (s nestedSession) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	if !s.avoidGaps {
		return s.lock(ctx, keys)
	}

	snapshot, err := s.executor.Read(ctx, keys)
	if err != nil {
		return nil, err
	}
	var present []store.Key
	var expected []store.Row
	for i, row := range snapshot {
		if row != nil {
			present, expected = append(present, keys[i]), append(expected, row)
		}
	}

	current, err := s.lock(ctx, present)
	if err != nil || slices.EqualFunc(current, expected, slices.Equal) {
		return snapshot, err
	}
	s.avoidGaps = false
	return s.lock(ctx, keys)
}

// Write implements store.Session inside the application's transaction. It applies all the writes or
// none: several statements run under a savepoint, which is rolled back if one fails.
func (s nestedSession) Write(ctx context.Context, writes []store.Write) error {
	statements, err := s.writeStatements(ctx, writes)
	if err != nil {
		return err
	}
	if len(statements) <= 1 { // A single statement is atomic.
		return s.execAll(ctx, statements)
	}

	// The savepoint needs no RELEASE, because the next one with this name replaces it.
	if err := s.Exec(ctx, "SAVEPOINT retryproof"); err != nil {
		return notDone(err)
	}
	if err = s.execAll(ctx, statements); err == nil {
		return nil
	}

	ctx, cancel := sqltable.CleanupContext(ctx)
	defer cancel()
	if s.Exec(ctx, "ROLLBACK TO SAVEPOINT retryproof") != nil && s.failure == nil {
		s.failure = apptx.Aborted("a failed update could not be rolled back to its savepoint")
	}
	return err
}

func (nestedSession) Abort(context.Context) {}
