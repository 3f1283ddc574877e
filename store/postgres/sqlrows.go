package postgres

import (
	"context"
	"encoding/hex"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// sqlRows is the database/sql counterpart of txRows. It sends the same statements, one at a time.
type sqlRows struct {
	db      *database
	tx      sqltable.Query
	foreign bool // as in nestedSession
}

func (r sqlRows) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	return r.read(ctx, &pgx.Batch{}, keys, false)
}

func (r sqlRows) List(ctx context.Context, l store.List) ([]store.Row, error) {
	return r.db.Rows(ctx, replanning{r.tx}, l)
}

func (r sqlRows) Session(context.Context) (store.Session, error) {
	return &nestedSession{db: r.db, tx: r, foreign: r.foreign}, nil
}

func (r sqlRows) Exec(ctx context.Context, statements string) error {
	_, err := r.tx.ExecContext(ctx, statements)
	return err
}

func (r sqlRows) Write(ctx context.Context, writes []store.Write) error {
	b := &pgx.Batch{}
	r.queue(b, writes)
	_, err := r.write(ctx, b)
	return err
}

func (r sqlRows) queue(b *pgx.Batch, writes []store.Write) {
	first := b.Len()
	r.db.queue(b, writes, false)

	for _, query := range b.QueuedQueries[first:] {
		if !strings.HasPrefix(query.SQL, "INSERT") {
			query.SQL += " AND " + replanned // an UPDATE or DELETE ends with its conditions
		}
	}
}

// write runs the statements of b one at a time, because database/sql has no batches. It returns the
// number of rows that the last one affected.
func (r sqlRows) write(ctx context.Context, b *pgx.Batch) (affected int64, _ error) {
	for _, query := range b.QueuedQueries {
		result, err := r.tx.ExecContext(ctx, query.SQL, portableArgs(query.Arguments)...)
		if err != nil {
			return 0, r.db.Error(err)
		}
		if affected, err = result.RowsAffected(); err != nil {
			return 0, r.db.Error(err)
		}
	}
	return affected, nil
}

// read first runs the statements of b, such as a SAVEPOINT. It then returns one row per sorted key,
// nil if absent, and locks the rows if lock is set.
func (r sqlRows) read(ctx context.Context, b *pgx.Batch, keys []store.Key, lock bool) ([]store.Row, error) {
	if _, err := r.write(ctx, b); err != nil {
		return nil, err
	}
	return r.selectRows(ctx, keys, lockIf(lock))
}

// selectRows returns one row per sorted key, using the statement that mode chooses for each table.
func (r sqlRows) selectRows(ctx context.Context, keys []store.Key, mode readMode) ([]store.Row, error) {
	found := newFoundRows(keys, allocateRow)
	for t, list := range byTable(keys) {
		// The batch is never sent. It only captures the SQL and arguments of one SELECT.
		var one pgx.Batch
		mode(r.db.statements(t)).queue(&one, list, nil)
		if err := r.collect(ctx, t, one.QueuedQueries[0], found); err != nil {
			return nil, r.db.Error(err)
		}
	}
	return found.rows, nil
}

// collect runs a query that returns each row of t as one bytea (see [packRow]), and adds the rows
// to found.
func (r sqlRows) collect(ctx context.Context, t *store.Schema, query *pgx.QueuedQuery, found foundRows) error {
	// Not every driver can decode both formats that bytea_output selects.
	asText := `SELECT E'\\x' || encode(packed, 'hex') FROM (` + query.SQL + ") s (packed)"
	rows, err := replanning{r.tx}.QueryContext(ctx, asText, portableArgs(query.Arguments)...)
	if err != nil {
		return err
	}
	defer func() { _ = rows.Close() }()

	for rows.Next() {
		var packed []byte
		if err := rows.Scan(&packed); err != nil {
			return err
		}
		if err := found.add(t, packed, true); err != nil {
			return err
		}
	}
	return rows.Err()
}

// portableArgs replaces the arrays of [argument] with their text form, which every driver accepts.
func portableArgs(args []any) []any {
	for i, arg := range args {
		switch array := arg.(type) {
		case []string:
			args[i] = arrayText(array, stringElement)
		case []*int64:
			args[i] = arrayText(array, integerElement)
		case [][]byte:
			args[i] = arrayText(array, blobElement)
		}
	}
	return args
}

func arrayText[T any](array []T, format func(T) string) string {
	elements := make([]string, len(array))
	for i, element := range array {
		elements[i] = format(element)
	}
	return "{" + strings.Join(elements, ",") + "}"
}

var elementEscaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`)

func stringElement(s string) string { return `"` + elementEscaper.Replace(s) + `"` }

func integerElement(n *int64) string {
	if n == nil {
		return "NULL"
	}
	return strconv.FormatInt(*n, 10)
}

func blobElement(b []byte) string {
	if b == nil {
		return "NULL"
	}
	return `\\x` + hex.EncodeToString(b)
}
