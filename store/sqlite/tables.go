package sqlite

import (
	"context"
	"database/sql"
	"strings"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// Tables returns the migration steps for the store's tables and whether each has been applied. It
// fails if the database has another format; see [store.CheckFormat].
func (s *Store) Tables(ctx context.Context) (out []store.MigrationStep, err error) {
	if err := sqltable.CheckFormat(ctx, s.db, s.db.exists); err != nil {
		return nil, err
	}
	err = s.db.read(ctx, func(q sqltable.Query) error {
		out, err = s.db.steps(ctx, q)
		return err
	})
	return out, err
}

// Migrate creates missing tables, columns and indexes in one transaction. Several processes may
// call it concurrently.
func (s *Store) Migrate(ctx context.Context) error {
	if err := sqltable.CheckFormat(ctx, s.db, s.db.exists); err != nil {
		return err
	}
	return s.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx *sql.Tx) error {
		steps, err := s.db.steps(ctx, tx)
		if err == nil {
			_, err = tx.ExecContext(ctx, sqltable.Script(steps))
		}
		return notDone(err)
	})
}

// Drop deletes the store's tables and all their data. It leaves tables that [Config.Features] and
// [Config.Tables] do not select.
func (s *Store) Drop(ctx context.Context) error {
	return s.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, s.db.Drop(s.db.config.Tables))
		return notDone(err)
	})
}

// steps returns the migration steps for the declared tables, and marks as applied those that
// sqlite_schema already has.
func (d *database) steps(ctx context.Context, q sqltable.Query) ([]store.MigrationStep, error) {
	has := sqltable.Found{Columns: map[string][]string{}}
	rows, err := q.QueryContext(ctx, `
		SELECT m.type, m.name, coalesce(c.name, '')
		FROM sqlite_schema m LEFT JOIN pragma_table_info(m.name) c ON m.type = 'table'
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

func (d *database) exists(ctx context.Context, t *store.Schema) (found bool, err error) {
	err = d.read(ctx, func(q sqltable.Query) error {
		rows, err := q.QueryContext(ctx, "SELECT 1 FROM sqlite_schema WHERE name = ?", d.Name(t))
		if err != nil {
			return err
		}
		defer func() { _ = rows.Close() }()

		found = rows.Next()
		return rows.Err()
	})
	return found, err
}
