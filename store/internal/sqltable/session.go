package sqltable

import (
	"context"
	"database/sql"
	"encoding/hex"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/store"
)

// Query runs SQL statements. It is implemented by *sql.DB, *sql.Conn and *sql.Tx.
type Query interface {
	ExecContext(ctx context.Context, statement string, args ...any) (sql.Result, error)
	QueryContext(ctx context.Context, statement string, args ...any) (*sql.Rows, error)
}

// DB reads and writes store tables through database/sql, one statement per row.
type DB struct {
	Dialect
	store.Instance

	// Error converts the driver's error for a statement other than COMMIT to a store error.
	Error func(error) error

	// Precondition, if set, returns an SQL condition that [DB.ListQuery] includes for the current
	// Generation. The condition either is true or raises an error.
	Precondition func(t *store.Schema, generation int64) string
	Generation   atomic.Int64

	cache sync.Map // maps each *store.Schema to its generated *statements
}

// CleanupContext returns a context for a rollback, which must run even if ctx is canceled but must
// not hang on a dead connection.
func CleanupContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
}

// Tx reads and writes the store's tables inside an open SQLite transaction.
type Tx struct {
	DB    *DB
	Query Query

	// Speculative makes each UPDATE conditional on the row's old version. Set it if the writes are
	// based on cached rows that this transaction has not read and locked.
	Speculative bool
}

func (t Tx) statementContext(ctx context.Context) context.Context {
	if t.DB.Uninterruptible {
		return context.WithoutCancel(ctx)
	}
	return ctx
}

// Exec runs a statement and returns the database's error unchanged.
func (t Tx) Exec(ctx context.Context, statement string) error {
	_, err := t.Query.ExecContext(t.statementContext(ctx), statement)
	return err
}

// Read reads rows by key without locking.
func (t Tx) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	return t.DB.Read(t.statementContext(ctx), t.Query, keys)
}

// List runs the range query l inside the transaction and returns the matching rows.
func (t Tx) List(ctx context.Context, l store.List) ([]store.Row, error) {
	return t.DB.Rows(t.statementContext(ctx), t.Query, l)
}

// Write applies the writes in order and stops at the first error.
//
// With t.Speculative, it returns store.ErrRaced if an updated row no longer has its old version.
func (t Tx) Write(ctx context.Context, writes []store.Write) error {
	for _, w := range writes {
		statement, args := t.DB.statementFor(w)
		check := t.Speculative && w.OldVersion() != 0
		if check {
			statement, args = t.DB.table(w.Key.Table).check, append(args, w.OldVersion())
		}

		result, err := t.Query.ExecContext(t.statementContext(ctx), statement, args...)
		if err == nil && check {
			var n int64
			if n, err = result.RowsAffected(); err == nil && n != 1 {
				err = store.ErrRaced
			}
		}
		if err != nil {
			return t.DB.Error(err)
		}
	}
	return nil
}

// Session sets a savepoint and returns a store.Session for one update, so that a failed update
// leaves the transaction usable.
func (t Tx) Session(ctx context.Context) (store.Session, error) {
	const release = "RELEASE SAVEPOINT retryproof"
	s := Session{
		Tx:          t,
		Commit:      release,
		Rollback:    []string{"ROLLBACK TO SAVEPOINT retryproof", release},
		CommitError: t.DB.Error,
	}
	return s, t.DB.Error(t.Exec(ctx, "SAVEPOINT retryproof"))
}

// Session implements store.Session for a transaction or a savepoint.
type Session struct {
	Tx Tx

	// Commit is the SQL statement that commits the session's transaction or releases its savepoint.
	// Rollback holds the statements that undo its writes instead.
	Commit   string
	Rollback []string

	// CommitError converts the driver's error for the Commit statement to a store error.
	CommitError func(error) error
}

// Read implements store.Session. It takes no row locks, because an SQLite write transaction locks the
// whole database.
func (s Session) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	return s.Tx.DB.Read(s.Tx.statementContext(ctx), s.Tx.Query, keys)
}

// Write implements store.Session: it applies the writes and then runs the SQL statement in
// s.Commit. On failure it rolls back.
func (s Session) Write(ctx context.Context, writes []store.Write) error {
	if err := s.Tx.Write(ctx, writes); err != nil {
		s.Abort(ctx)
		return err
	}
	if err := s.Tx.Exec(ctx, s.Commit); err != nil {
		s.Abort(ctx)
		return s.CommitError(err)
	}
	return nil
}

// Abort implements store.Session: it runs the Rollback statements, even if ctx is canceled.
func (s Session) Abort(ctx context.Context) {
	ctx, cancel := CleanupContext(ctx)
	defer cancel()

	for _, statement := range s.Rollback {
		_ = s.Tx.Exec(ctx, statement) // Fails only if the transaction is already lost.
	}
}

// Read reads rows by key.
func (d *DB) Read(ctx context.Context, q Query, keys []store.Key) ([]store.Row, error) {
	out := make([]store.Row, len(keys))
	for i, k := range keys {
		rows, err := d.scan(ctx, q, k.Table, d.table(k.Table).read, k.Values())
		if err != nil {
			return nil, err
		}
		if len(rows) > 0 {
			out[i] = rows[0]
		}
	}
	return out, nil
}

// Rows runs the range query l on q and returns the matching rows.
func (d *DB) Rows(ctx context.Context, q Query, l store.List) ([]store.Row, error) {
	statement, args := d.ListQuery(l, d.selectList(l.Table))
	return ListResult(l, func(t *store.Schema) ([]store.Row, error) { return d.scan(ctx, q, t, statement, args) })
}

// selectList returns the SELECT expressions for the columns of t. See [Dialect.HexBlobs].
func (d *DB) selectList(t *store.Schema) []string {
	names := Names(t.Columns)
	for i, c := range t.Columns {
		if d.HexBlobs && c.Kind == store.Blob {
			names[i] = "encode(" + c.Name + ", 'hex')"
		}
	}
	return names
}

// statements holds the SQL for one table.
type statements struct {
	read, insert, update, remove, add string

	// check is an UPDATE statement that changes the row only if it still has the expected version.
	check string
}

// table returns the statements that read and write one row of t. They are generated on first use.
func (d *DB) table(t *store.Schema) *statements {
	if s, ok := d.cache.Load(t); ok {
		return s.(*statements)
	}
	names, name := Names(t.Columns), d.Name(t)
	marks := make([]string, len(names))
	for i := range marks {
		marks[i] = d.param(i + 1)
	}
	// equal returns the condition that matches the primary key, with parameters numbered after
	// from.
	equal := func(from int) string {
		same := make([]string, t.Key)
		for i := range same {
			same[i] = names[i] + " = " + d.param(from+i+1)
		}
		return strings.Join(same, " AND ")
	}

	s := &statements{
		remove: "DELETE FROM " + name + " WHERE " + equal(0),
		insert: fmt.Sprintf("INSERT INTO %s AS t (%s) VALUES (%s)",
			name, strings.Join(names, ", "), strings.Join(marks, ", ")),
		read: fmt.Sprintf("SELECT %s FROM %s WHERE %s",
			strings.Join(d.selectList(t), ", "), name, equal(0)),
	}

	var set, sums []string
	for i, n := range names[t.Fixed:] {
		set = append(set, n+" = "+marks[i])
		sums = append(sums, fmt.Sprintf("%s = t.%[1]s + excluded.%[1]s", n))
	}
	// An UPDATE takes the mutable columns and then the key. check also takes the expected version,
	// which it compares with the last column.
	s.update = fmt.Sprintf("UPDATE %s SET %s WHERE %s", name, strings.Join(set, ", "), equal(len(set)))
	s.check = fmt.Sprintf("%s AND %s = %s", s.update, names[len(names)-1], d.param(len(set)+t.Key+1))
	s.add = fmt.Sprintf("%s ON CONFLICT (%s) DO UPDATE SET %s",
		s.insert, strings.Join(names[:t.Key], ", "), strings.Join(sums, ", "))

	d.cache.Store(t, s)
	return s
}

// statementFor returns the INSERT, UPDATE or DELETE statement that applies w, and its arguments.
func (d *DB) statementFor(w store.Write) (string, []any) {
	s := d.table(w.Key.Table)
	switch key := w.Key.Values(); {
	case w.Row == nil:
		return s.remove, Args(key)
	case w.Add:
		return s.add, Args(w.Row)
	case w.Insert:
		return s.insert, Args(w.Row)
	default:
		return s.update, append(Args(w.Row[w.Key.Table.Fixed:]), Args(key)...)
	}
}

// Args converts values to statement arguments.
func Args(values []store.Value) []any {
	out := make([]any, len(values))
	for i, v := range values {
		out[i] = Arg(v)
	}
	return out
}

// Arg converts a value to a statement argument.
func Arg(v store.Value) any {
	switch v.Kind {
	case store.Integer:
		return v.Int
	case store.String:
		return v.Text
	case store.Blob:
		return []byte(v.Text)
	}
	return nil
}

func (d *DB) scan(ctx context.Context, q Query, t *store.Schema, statement string, args []store.Value) ([]store.Row, error) {
	rows, err := d.Scan(ctx, q, t, statement, Args(args)...)
	return rows, d.Error(err)
}

// Scan runs a query for the columns of t and decodes its rows. It returns the database's error
// unchanged.
func (d Dialect) Scan(ctx context.Context, q Query, t *store.Schema, query string, args ...any) ([]store.Row, error) {
	rows, err := q.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()

	values, dest := make([]any, len(t.Columns)), make([]any, len(t.Columns))
	for i := range dest {
		dest[i] = &values[i]
	}

	var out []store.Row
	for rows.Next() {
		if err := rows.Scan(dest...); err != nil {
			return nil, err
		}
		row := make(store.Row, len(values))
		for i, v := range values {
			var ok bool
			if row[i], ok = d.decode(t.Columns[i].Kind, v); !ok {
				return nil, Undecodable(t, i)
			}
		}
		out = append(out, row)
	}
	return out, rows.Err()
}

// decode converts a value that database/sql has scanned to a store value of the given kind. It
// reports false if the value does not fit that kind.
func (d Dialect) decode(kind store.Kind, scanned any) (store.Value, bool) {
	var text string
	switch v := scanned.(type) {
	case nil:
		if kind != store.String { // In MySQL, a string column that was added later is NULL in older rows.
			return store.Value{}, true
		}
	case int64:
		return store.N(v), kind == store.Integer
	case string:
		text = v
	case []byte: // Some drivers also return strings as bytes.
		text = string(v)
	default:
		return store.Value{}, false
	}

	if d.HexBlobs && kind == store.Blob {
		raw, err := hex.DecodeString(text)
		return store.Value{Kind: kind, Text: string(raw)}, err == nil
	}
	return store.Value{Kind: kind, Text: text}, kind != store.Integer
}

// Undecodable returns the error for a stored value that does not match the declared type of its
// column.
func Undecodable(t *store.Schema, column int) error {
	return Misuse(
		"store: cannot decode column "+t.Name+"."+t.Columns[column].Name,
		"check that the column still has the type it was created with",
	)
}

// Preparer prepares SQL statements. It is implemented by *sql.DB and *sql.Conn.
type Preparer interface {
	PrepareContext(ctx context.Context, statement string) (*sql.Stmt, error)
}

// Prepared implements [Query] by preparing each SQL statement once and caching it. The cache needs
// no eviction, because all statements are generated from a fixed set of table schemas.
type Prepared struct {
	On    Preparer
	cache sync.Map // maps statement text to its prepared *sql.Stmt
}

// get returns the prepared form of statement, and prepares it on first use.
func (p *Prepared) get(ctx context.Context, statement string) (*sql.Stmt, error) {
	if s, ok := p.cache.Load(statement); ok {
		return s.(*sql.Stmt), nil
	}
	s, err := p.On.PrepareContext(ctx, statement)
	if err != nil {
		return nil, err
	}
	if existing, loaded := p.cache.LoadOrStore(statement, s); loaded {
		return existing.(*sql.Stmt), s.Close() //nolint:sqlclosecheck // the other one is kept
	}
	return s, nil
}

// ExecContext implements [Query]: it executes statement, which is prepared on first use.
func (p *Prepared) ExecContext(ctx context.Context, statement string, args ...any) (sql.Result, error) {
	s, err := p.get(ctx, statement) //nolint:sqlclosecheck // kept as long as the connection
	if err != nil {
		return nil, err
	}
	return s.ExecContext(ctx, args...)
}

// QueryContext implements [Query]: it runs the query statement, which is prepared on first use.
func (p *Prepared) QueryContext(ctx context.Context, statement string, args ...any) (*sql.Rows, error) {
	s, err := p.get(ctx, statement) //nolint:sqlclosecheck // kept as long as the connection
	if err != nil {
		return nil, err
	}
	return s.QueryContext(ctx, args...)
}
