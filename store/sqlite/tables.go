package sqlite

import (
	"cmp"
	"context"
	"database/sql"
	"strings"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// Step is a table, a column or an index that the database needs.
type Step = sqltable.Step

func dialect(prefix string) sqltable.Dialect {
	return sqltable.Dialect{Types: map[store.Kind]string{store.Integer: "INTEGER", store.String: "TEXT", store.Blob: "BLOB"},
		Mark: "?", Prefix: prefix, Options: " STRICT, WITHOUT ROWID"} // STRICT: a sum that overflows would become a REAL
}

// Tables shows what of Config.Tables the database has, and what it lacks.
func (s *Store) Tables(ctx context.Context) (out []Step, err error) {
	err = s.db.read(ctx, func(q sqltable.Query) error {
		out, err = s.db.steps(ctx, q)
		return err
	})
	return out, err
}

// Migrate makes what the database lacks of Config.Tables, all of it or nothing. Programs that start at
// the same time may all call it: the write lock lets one through.
func (s *Store) Migrate(ctx context.Context) error {
	return s.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx *sql.Tx) error {
		steps, err := s.db.steps(ctx, tx)
		if err == nil {
			_, err = tx.ExecContext(ctx, sqltable.Script(steps))
		}
		return notDone(err)
	})
}

// Drop removes the tables of Config.Tables, with what is in them.
func (s *Store) Drop(ctx context.Context) error {
	return s.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, s.db.Drop(s.db.config.Tables))
		return notDone(err)
	})
}

func (s *Store) checkTables(ctx context.Context) error {
	switch {
	case s.db.config.Migrate:
		return s.Migrate(ctx)
	case s.db.config.SkipSchemaCheck:
		return nil
	}
	steps, err := s.Tables(ctx)
	return cmp.Or(err, sqltable.Missing(steps, "set Migrate: true; serve needs: retryproof migrate --store sqlite:"+s.db.config.Path+" up"))
}

// steps compares the declared tables with those that are there.
func (d *database) steps(ctx context.Context, q sqltable.Query) ([]Step, error) {
	has := sqltable.Found{Columns: map[string][]string{}}
	rows, err := q.QueryContext(ctx, `SELECT m.type, m.name, coalesce(c.name, '') FROM sqlite_schema m LEFT JOIN pragma_table_info(m.name) c ON m.type = 'table'
		WHERE m.type IN ('table', 'index') ORDER BY m.name, c.cid`)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var kind, name, column string
		if err := rows.Scan(&kind, &name, &column); err != nil {
			return nil, err
		}
		switch table, ours := strings.CutPrefix(name, d.config.Prefix); {
		case kind == "index":
			has.Indexes = append(has.Indexes, name)
		case ours:
			has.Columns[table] = append(has.Columns[table], column)
		}
	}
	return d.Steps(d.config.Tables, has), rows.Err()
}
