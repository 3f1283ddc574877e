package postgres

import (
	"context"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/apptx"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// Tables returns the migration steps for the store's tables and whether each has been applied. It
// fails if the database has another format; see [store.CheckFormat].
func (s *Store) Tables(ctx context.Context) (out []store.MigrationStep, err error) {
	ctx, cancel := s.db.config.boundSetup(ctx)
	defer cancel()

	if err := sqltable.CheckFormat(ctx, s.db, s.db.exists); err != nil {
		return nil, err
	}
	err = s.db.inTx(ctx, func(tx pgx.Tx) error {
		out, err = s.db.steps(ctx, tx)
		return err
	})
	return out, err
}

// Migrate creates missing tables and columns in one transaction. It then builds the missing indexes
// of existing tables without blocking writes. Through a pooler it builds them in the transaction,
// which does block writes. Several processes may call it concurrently.
//
// If another transaction uses a table, Migrate backs off and retries instead of blocking traffic
// behind it. It fails when ctx expires, or after 15 minutes if ctx has no deadline.
func (s *Store) Migrate(ctx context.Context) error {
	ctx, cancel := defaultTimeout(ctx, migrationTimeout)
	defer cancel()

	if err := s.db.awaitRestore(ctx); err != nil {
		return err
	}

	// Check first, so that an up-to-date database requires no CREATE privilege.
	if steps, err := s.Tables(ctx); err != nil || sqltable.Script(steps) == "" {
		return err
	}

	var indexes []store.MigrationStep
	err := s.db.inTx(ctx, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SELECT pg_advisory_xact_lock($1)", s.db.migrationLock()); err != nil {
			return err
		}
		if err := s.db.excludeVacuum(ctx, tx); err != nil {
			return err
		}

		steps, err := s.db.steps(ctx, tx)
		if err == nil {
			steps, indexes = s.db.splitIndexes(steps)
			_, err = tx.Exec(ctx, sqltable.Script(steps))
		}
		return err
	})
	if err != nil || len(indexes) == 0 {
		return err
	}
	return setupError(s.db.buildIndexes(ctx))
}

// Drop deletes the store's tables and all their data. It leaves tables that [Config.Features] and
// [Config.Tables] do not select.
func (s *Store) Drop(ctx context.Context) error {
	ctx, cancel := defaultTimeout(ctx, migrationTimeout)
	defer cancel()

	// The store remembers an OID (the generation) to notice when a restore recreates its tables. Reset
	// it, so that the tables that are created next are not mistaken for a restore.
	defer s.db.Generation.Store(0)
	return s.db.inTx(ctx, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, s.db.Drop(s.db.config.Tables))
		return err
	})
}

const (
	migrationTimeout = 15 * time.Minute
	migrationPause   = time.Second

	// shortLockWait is the statement that sets the lock timeout for migrations. The timeout is short
	// because every statement on a table queues behind a waiting ALTER TABLE.
	shortLockWait = "SET LOCAL lock_timeout = '200ms'"
)

// inTx runs f, which changes or inspects the schema, in a transaction with a short lock timeout. It
// retries until f gets its locks or ctx is done.
func (d *database) inTx(ctx context.Context, f func(tx pgx.Tx) error) error {
	err := retryLocked(ctx, migrationPause, func() error {
		return pgx.BeginTxFunc(ctx, d.pool, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, shortLockWait); err != nil {
				return err
			}
			return f(tx)
		})
	})
	return setupError(err)
}

// retryLocked repeats f after lock timeouts and deadlocks, until ctx is done.
func retryLocked(ctx context.Context, pause time.Duration, f func() error) error {
	for {
		err := f()
		// 55P03 is a lock timeout, and 40P01 a deadlock.
		if !hasClass(apptx.SQLState(err), "55P03", "40P01") || clock.System().Sleep(ctx, pause) != nil {
			return err
		}
	}
}

// excludeVacuum locks the store's tables in a mode that stops autovacuum, but not reads or writes.
// It waits up to 10 seconds, because autovacuum only yields to a transaction that has waited for
// deadlock_timeout, which is longer than a migration's usual lock timeout.
func (d *database) excludeVacuum(ctx context.Context, tx pgx.Tx) error {
	const query = `SELECT coalesce(string_agg(name, ', '), '')
		FROM unnest(string_to_array($1, ',')) name WHERE to_regclass(name) IS NOT NULL`
	var existing string
	if err := tx.QueryRow(ctx, query, d.tableNames()).Scan(&existing); err != nil || existing == "" {
		return err
	}

	lock := "LOCK " + existing + " IN SHARE UPDATE EXCLUSIVE MODE"
	_, err := tx.Exec(ctx, "SET LOCAL lock_timeout = '10s'; "+lock+"; "+shortLockWait)
	return err
}

// tableNames returns the qualified names of the store's tables, separated by commas.
func (d *database) tableNames() string {
	var names []string
	for _, table := range d.config.Tables {
		names = append(names, d.Name(table))
	}
	return strings.Join(names, ",")
}

// migrationLock returns the advisory lock that serializes migrations. Each schema has its own, so
// that a long index build does not keep other services in the database from starting.
func (d *database) migrationLock() int64 { return d.lockID("\x00migration") }

// steps returns the migration steps for the declared tables, and marks as applied those that the
// system catalog already has.
func (d *database) steps(ctx context.Context, tx pgx.Tx) ([]store.MigrationStep, error) {
	found := sqltable.Found{Columns: map[string][]string{}}
	rows, err := tx.Query(ctx, `
		SELECT coalesce(c.relkind::text, ''), coalesce(c.relname::text, ''), coalesce(a.attname::text, '')
		FROM pg_namespace n
		LEFT JOIN pg_class c ON c.relnamespace = n.oid AND c.relkind IN ('r', 'i')
			AND NOT EXISTS (SELECT FROM pg_index i WHERE i.indexrelid = c.oid AND NOT i.indisvalid)
		LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND c.relkind = 'r'
		WHERE n.nspname = $1 ORDER BY c.relname, a.attnum`, d.config.Schema)
	if err != nil {
		return nil, err
	}

	schema := store.MigrationStep{
		Object: "schema " + d.config.Schema,
		SQL:    `CREATE SCHEMA IF NOT EXISTS "` + d.config.Schema + `"`,
	}
	var kind, name, column string
	_, err = pgx.ForEachRow(rows, []any{&kind, &name, &column}, func() error {
		schema.Applied = true
		switch kind {
		case "i": // an index
			found.Indexes = append(found.Indexes, name)
		case "r": // a table
			found.Columns[name] = append(found.Columns[name], column)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if err := d.checkPrimaryKeys(found); err != nil {
		return nil, err
	}
	return append([]store.MigrationStep{schema}, d.Steps(d.config.Tables, found)...), nil
}

func (d *database) exists(ctx context.Context, t *store.Schema) (found bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	err = d.pool.QueryRow(ctx, "SELECT to_regclass($1) IS NOT NULL", d.Name(t)).Scan(&found)
	return found, d.statementError(err)
}
