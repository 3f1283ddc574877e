package postgres

import (
	"cmp"
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// Step is a schema, a table, a column or an index that the database needs.
type Step = sqltable.Step

func dialect(schema string) sqltable.Dialect {
	return sqltable.Dialect{Types: map[store.Kind]string{store.Integer: "bigint", store.String: `text COLLATE "C"`, store.Blob: "bytea"},
		Mark: "$", Prefix: schema + ".", Lock: " FOR UPDATE",
		Changing: " WITH (fillfactor = 60)"} // room for a row's next version on its page: then no index has to know
}

// Tables shows what of Config.Tables the database has, and what it lacks.
func (s *Store) Tables(ctx context.Context) (out []Step, err error) {
	err = s.db.inTx(ctx, func(tx pgx.Tx) error {
		out, err = s.db.steps(ctx, tx)
		return err
	})
	return out, err
}

// Migrate makes what the database lacks of Config.Tables, all of it or nothing. Programs that start
// at the same time may all call it.
func (s *Store) Migrate(ctx context.Context) error {
	// With nothing to do, a role needs no right to create anything.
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

// Drop removes the tables of Config.Tables, with what is in them.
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
	return cmp.Or(err, sqltable.Missing(steps, "set Migrate: true, as a role that may create tables; serve needs: retryproof migrate --store URL up"))
}

// inTx runs statements that may wait for others' locks: for an autovacuum, say.
func (d *database) inTx(ctx context.Context, f func(tx pgx.Tx) error) error {
	err := pgx.BeginTxFunc(ctx, d.pool, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SET LOCAL lock_timeout = 0"); err != nil {
			return err
		}
		return f(tx)
	})
	return withServerMessage(notDone(err))
}

// migrationLock is the key of the advisory lock that lets one migration run at a time.
// It ends with its transaction, also behind a pooler.
const migrationLock int64 = 0x7265747279707266

// steps compares the declared tables with those that are there.
func (d *database) steps(ctx context.Context, tx pgx.Tx) ([]Step, error) {
	has := sqltable.Found{Columns: map[string][]string{}}
	rows, err := tx.Query(ctx, `SELECT coalesce(c.relkind::text, ''), coalesce(c.relname::text, ''), coalesce(a.attname::text, '') FROM pg_namespace n
		LEFT JOIN pg_class c ON c.relnamespace = n.oid AND c.relkind IN ('r', 'i')
		LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND c.relkind = 'r'
		WHERE n.nspname = $1 ORDER BY c.relname, a.attnum`, d.config.Schema)
	if err != nil {
		return nil, err
	}
	schema := Step{Object: "schema " + d.config.Schema, SQL: "CREATE SCHEMA IF NOT EXISTS " + d.config.Schema,
		Applied: len(d.config.Tables) == 0} // nothing would be in it
	for rows.Next() {
		var kind, name, column string
		if err := rows.Scan(&kind, &name, &column); err != nil {
			return nil, err
		}
		schema.Applied = true
		switch kind {
		case "i":
			has.Indexes = append(has.Indexes, name)
		case "r":
			has.Columns[name] = append(has.Columns[name], column)
		}
	}
	return append([]Step{schema}, d.Steps(d.config.Tables, has)...), rows.Err()
}
