package sqltable

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/retryproof/retryproof/store"
)

// Query runs statements: on a connection, or in a transaction.
type Query interface {
	ExecContext(ctx context.Context, statement string, args ...any) (sql.Result, error)
	QueryContext(ctx context.Context, statement string, args ...any) (*sql.Rows, error)
}

// DB runs a driver's statements over database/sql, a row at a time.
type DB struct {
	Dialect
	store.Instance
	// Error classifies an error of a statement: nothing was written. Committed does that for the
	// statement that ends a session.
	Error, Committed func(error) error
	cache            sync.Map // of *statements by *store.Schema
}

// RolledBack ends a transaction of yours that failed with cause. database/sql ends it by itself when
// ctx does.
func RolledBack(ctx context.Context, tx *sql.Tx, cause error) error {
	if errors.Is(tx.Rollback(), sql.ErrTxDone) && ctx.Err() == nil {
		return store.Ended(cause)
	}
	return cause
}

// Session is one transaction, or a savepoint in one.
type Session struct {
	DB *DB
	Q  Query
	// Commit and Revert are the statements that end it.
	Commit string
	Revert []string
	// Guessed: rows were not read, so that an update has to find the version that it rests on.
	Guessed bool
}

// Exec runs a statement that outlives its caller: one that goes away must not interrupt those of
// others that share the transaction.
func (s Session) Exec(ctx context.Context, statement string, args ...any) error {
	_, err := s.Q.ExecContext(context.WithoutCancel(ctx), statement, args...)
	return err
}

// Abort implements store.Session.
func (s Session) Abort(ctx context.Context) {
	for _, statement := range s.Revert {
		_ = s.Exec(ctx, statement)
	}
}

// Read implements store.Session.
func (s Session) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	return s.DB.Read(context.WithoutCancel(ctx), s.Q, keys, true)
}

// Write implements store.Session.
func (s Session) Write(ctx context.Context, writes []store.Write) error {
	for _, w := range writes {
		statement, args := s.DB.of(w)
		check := s.Guessed && w.OldVersion() != 0
		if check {
			statement, args = s.DB.table(w.Key.Table).check, append(args, w.OldVersion())
		}
		done, err := s.Q.ExecContext(context.WithoutCancel(ctx), statement, args...)
		if err == nil && check {
			var n int64
			if n, err = done.RowsAffected(); err == nil && n != 1 {
				err = store.ErrRaced
			}
		}
		if err != nil {
			s.Abort(ctx)
			return s.DB.Error(err)
		}
	}
	if err := s.Exec(ctx, s.Commit); err != nil {
		s.Abort(ctx)
		return s.DB.Committed(err)
	}
	return nil
}

// Read reads rows by key, and locks them.
func (d *DB) Read(ctx context.Context, q Query, keys []store.Key, lock bool) ([]store.Row, error) {
	out := make([]store.Row, len(keys))
	for i, k := range keys {
		statement := d.table(k.Table).read
		if lock {
			statement += d.Lock
		}
		rows, err := d.scan(ctx, q, k.Table, statement, k.Values())
		if err != nil {
			return nil, err
		}
		if len(rows) > 0 {
			out[i] = rows[0]
		}
	}
	return out, nil
}

// Rows lists rows.
func (d *DB) Rows(ctx context.Context, q Query, l store.List) ([]store.Row, error) {
	statement, args := d.List(l)
	return d.scan(ctx, q, l.Table, statement, args)
}

// statements of a table.
type statements struct {
	read, insert, update, remove, add string
	check                             string // update, if the version is that of one more argument
}

func (d *DB) table(t *store.Schema) *statements {
	if s, ok := d.cache.Load(t); ok {
		return s.(*statements)
	}
	names, name := Names(t.Columns), d.Name(t)
	marks := make([]string, len(names))
	for i := range marks {
		marks[i] = fmt.Sprintf("%s%d", d.Mark, i+1)
	}
	equal := func(from int) string {
		same := make([]string, t.Key)
		for i := range same {
			same[i] = fmt.Sprintf("%s = %s%d", names[i], d.Mark, from+i+1)
		}
		return strings.Join(same, " AND ")
	}
	s := &statements{remove: "DELETE FROM " + name + " WHERE " + equal(0),
		insert: fmt.Sprintf("INSERT INTO %s AS t (%s) VALUES (%s)", name, strings.Join(names, ", "), strings.Join(marks, ", ")),
		read:   fmt.Sprintf("SELECT %s FROM %s WHERE %s", strings.Join(names, ", "), name, equal(0))}
	var set, sums []string
	for i, n := range names[t.Fixed:] {
		set = append(set, n+" = "+marks[i])
		sums = append(sums, fmt.Sprintf("%s = t.%[1]s + excluded.%[1]s", n))
	}
	s.update = fmt.Sprintf("UPDATE %s SET %s WHERE %s", name, strings.Join(set, ", "), equal(len(set)))
	s.check = fmt.Sprintf("%s AND %s = %s%d", s.update, names[len(names)-1], d.Mark, len(set)+t.Key+1)
	s.add = fmt.Sprintf("%s ON CONFLICT (%s) DO UPDATE SET %s", s.insert, strings.Join(names[:t.Key], ", "), strings.Join(sums, ", "))
	d.cache.Store(t, s)
	return s
}

// of is the statement of a write.
func (d *DB) of(w store.Write) (string, []any) {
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

// Args are values as the arguments of a statement.
func Args(values []store.Value) []any {
	out := make([]any, len(values))
	for i, v := range values {
		switch v.Kind {
		case store.Integer:
			out[i] = v.Int
		case store.String:
			out[i] = v.Text
		case store.Blob:
			out[i] = []byte(v.Text)
		}
	}
	return out
}

func (d *DB) scan(ctx context.Context, q Query, t *store.Schema, statement string, args []store.Value) ([]store.Row, error) {
	rows, err := q.QueryContext(ctx, statement, Args(args)...)
	if err != nil {
		return nil, d.Error(err)
	}
	defer func() { _ = rows.Close() }()
	values, dest := make([]any, len(t.Columns)), make([]any, len(t.Columns))
	for i := range dest {
		dest[i] = &values[i]
	}
	var out []store.Row
	for rows.Next() {
		if err := rows.Scan(dest...); err != nil {
			return nil, d.Error(err)
		}
		row := make(store.Row, len(values))
		for i, v := range values {
			switch v := v.(type) {
			case int64:
				row[i] = store.N(v)
			case string:
				row[i] = store.S(v)
			case []byte: // some drivers give texts so, too
				row[i] = store.Value{Kind: t.Columns[i].Kind, Text: string(v)}
			}
		}
		out = append(out, row)
	}
	return out, d.Error(rows.Err())
}

// ErrNoTx is the error of a store inside a transaction that is nil.
var ErrNoTx = store.Invalid("there is no transaction")

// Within gives the rows inside somebody's transaction. Each operation runs under a savepoint.
func (d *DB) Within(tx *sql.Tx) store.DB { return within{d, tx} }

type within struct {
	*DB
	tx *sql.Tx
}

func (w within) Update(ctx context.Context, op store.Op) error {
	if w.tx == nil {
		return ErrNoTx
	}
	const release = "RELEASE SAVEPOINT retryproof"
	return store.Run(ctx, &w.Instance, op, func(ctx context.Context) (store.Session, error) {
		s := Session{DB: w.DB, Q: w.tx, Commit: release, Revert: []string{"ROLLBACK TO SAVEPOINT retryproof", release}}
		return s, w.Error(s.Exec(ctx, "SAVEPOINT retryproof"))
	})
}

func (w within) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if w.tx == nil {
		return nil, ErrNoTx
	}
	return store.ReadSorted(keys, func(keys []store.Key) ([]store.Row, error) { return w.DB.Read(ctx, w.tx, keys, false) })
}

func (w within) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if w.tx == nil {
		return nil, ErrNoTx
	}
	return w.Rows(ctx, w.tx, l)
}

// Preparer is a *sql.Conn or *sql.DB.
type Preparer interface {
	PrepareContext(ctx context.Context, statement string) (*sql.Stmt, error)
}

// Prepared is a Query that prepares each statement once. The set of statements is the program's,
// so it is bounded.
type Prepared struct {
	On Preparer
	by sync.Map // of *sql.Stmt by statement
}

func (p *Prepared) get(ctx context.Context, statement string) (*sql.Stmt, error) {
	if s, ok := p.by.Load(statement); ok {
		return s.(*sql.Stmt), nil
	}
	s, err := p.On.PrepareContext(ctx, statement)
	if err != nil {
		return nil, err
	}
	if there, loaded := p.by.LoadOrStore(statement, s); loaded {
		return there.(*sql.Stmt), s.Close() //nolint:sqlclosecheck // the other one is kept
	}
	return s, nil
}

// ExecContext implements Query.
func (p *Prepared) ExecContext(ctx context.Context, statement string, args ...any) (sql.Result, error) {
	s, err := p.get(ctx, statement) //nolint:sqlclosecheck // kept as long as the connection
	if err != nil {
		return nil, err
	}
	return s.ExecContext(ctx, args...)
}

// QueryContext implements Query.
func (p *Prepared) QueryContext(ctx context.Context, statement string, args ...any) (*sql.Rows, error) {
	s, err := p.get(ctx, statement) //nolint:sqlclosecheck // kept as long as the connection
	if err != nil {
		return nil, err
	}
	return s.QueryContext(ctx, args...)
}
