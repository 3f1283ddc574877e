package postgres

import (
	"cmp"
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// Step is a migration step. Its fields are Object (such as "table payments"), Applied and SQL.
type Step = sqltable.Step

func dialect(schema string) sqltable.Dialect {
	return sqltable.Dialect{
		Types: map[store.Kind]string{
			store.Integer: "bigint",
			store.String:  `text COLLATE "C"`,
			store.Blob:    "bytea",
		},
		Mark:     "$",
		Prefix:   schema + ".",
		Lock:     " FOR UPDATE",
		HexBlobs: true,

		// Free space on each page allows HOT updates, which do not touch the indexes.
		MutableOptions: " WITH (fillfactor = 60)",
	}
}

// Tables returns the migration steps for the store's tables and whether each has been applied.
func (s *Store) Tables(ctx context.Context) (out []Step, err error) {
	err = s.db.inTx(ctx, func(tx pgx.Tx) error {
		out, err = s.db.steps(ctx, tx)
		return err
	})
	return out, err
}

// Migrate creates missing tables, columns and indexes in one transaction. Several processes may
// call it concurrently.
func (s *Store) Migrate(ctx context.Context) error {
	// Check first, so that an up-to-date database requires no CREATE privilege.
	if steps, err := s.Tables(ctx); err != nil || sqltable.Script(steps) == "" {
		return err
	}
	return s.db.inTx(ctx, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SELECT pg_advisory_xact_lock($1)", migrationLock); err != nil {
			return err
		}
		steps, err := s.db.steps(ctx, tx)
		if err == nil {
			_, err = tx.Exec(ctx, sqltable.Script(steps))
		}
		return err
	})
}

// Drop deletes the store's tables and all their data.
func (s *Store) Drop(ctx context.Context) error {
	return s.db.inTx(ctx, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, s.db.Drop(s.db.config.Tables))
		return err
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
	const hint = `set Config.Migrate or run "retryproof migrate --store URL up"`
	return cmp.Or(err, sqltable.Missing(steps, hint))
}

// inTx runs schema statements without a lock timeout, because they may have to wait for autovacuum.
func (d *database) inTx(ctx context.Context, f func(tx pgx.Tx) error) error {
	err := pgx.BeginTxFunc(ctx, d.pool, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SET LOCAL lock_timeout = 0"); err != nil {
			return err
		}
		return f(tx)
	})
	return withServerMessage(notDone(err))
}

// migrationLock is the advisory lock that serializes migrations. It is transaction-scoped, so it
// works through a pooler.
const migrationLock int64 = 0x7265747279707266

// steps compares the declared tables with the system catalog.
func (d *database) steps(ctx context.Context, tx pgx.Tx) ([]Step, error) {
	found := sqltable.Found{Columns: map[string][]string{}}
	rows, err := tx.Query(ctx, `
		SELECT coalesce(c.relkind::text, ''), coalesce(c.relname::text, ''), coalesce(a.attname::text, '')
		FROM pg_namespace n
		LEFT JOIN pg_class c ON c.relnamespace = n.oid AND c.relkind IN ('r', 'i')
		LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND c.relkind = 'r'
		WHERE n.nspname = $1 ORDER BY c.relname, a.attnum`, d.config.Schema)
	if err != nil {
		return nil, err
	}
	defer rows.Close()

	schema := Step{
		Object: "schema " + d.config.Schema,
		SQL:    "CREATE SCHEMA IF NOT EXISTS " + d.config.Schema,
	}
	for rows.Next() {
		var kind, name, column string
		if err := rows.Scan(&kind, &name, &column); err != nil {
			return nil, err
		}
		schema.Applied = true
		switch kind {
		case "i":
			found.Indexes = append(found.Indexes, name)
		case "r":
			found.Columns[name] = append(found.Columns[name], column)
		}
	}
	return append([]Step{schema}, d.Steps(d.config.Tables, found)...), rows.Err()
}
