package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// The restore of a dump drops the primary keys, recreates the tables, loads their rows, and adds the
// keys last. In between, a used idempotency key would look new, and could be inserted twice.
//
// So every statement requires its table's primary key, and the generation of the tables that the store
// knows. The generation is the transaction that inserted the installation ID, which changes in two ways:
//
//   - A restore recreates the tables. The store moves to the new generation when all of them are
//     complete, and that changes its lineage.
//   - TRUNCATE or DELETE empties them for a restore of only the data. Nothing shows when that is
//     complete, so the store stays unusable. The next process has another lineage.

// origin tells the two apart.
type origin struct {
	table      tableID // of the identities
	generation int64   // 0 if there is no installation ID
	rewritten  bool    // the table of identities has been truncated or rebuilt, or has lost a row
}

// A tableID changes when a table is recreated. Its oid is 0 if the table does not exist.
type tableID struct {
	cluster string
	oid     int64
}

// replacedTables is in the error of a statement that has found another generation.
const replacedTables = "replaced tables"

var errReplaced = sqltable.Reject(retrytype.CodeUnavailable,
	"postgres: the store's tables have been replaced, as by pg_restore",
	"retry; the store uses them as soon as they are complete, or logs why it cannot",
)

var errEmptied = sqltable.Misconfigured(
	"postgres: the store's tables have been emptied, as for pg_restore --data-only",
	`stop the service, finish the restore, and record it with "retryproof admin restored"; `+
		"to begin with no data instead, drop the tables and migrate",
	nil,
)

// primaryKey returns the name that PostgreSQL gives to the primary key of t. It has at most 63 bytes.
func primaryKey(t *store.Schema) string { return fmt.Sprintf("%.58s_pkey", t.Name) }

// precondition implements sqltable.DB.Precondition. PostgreSQL looks up the name of the key when it
// plans the statement, and plans again after any change to the table or its key.
func (d *database) precondition(t *store.Schema, generation int64) string {
	hasKey := fmt.Sprintf("'%s%s'::regclass IS NOT NULL", d.Prefix, primaryKey(t))
	if generation == 0 {
		return hasKey
	}
	return fmt.Sprintf("%s AND (CASE WHEN (%s) = '%d' THEN '1' ELSE '%s' END)::int = 1",
		hasKey, d.selectGeneration(), generation, replacedTables)
}

func (d *database) selectGeneration() string {
	return "SELECT xmin FROM " + d.Name(store.Identities) + " WHERE name = 'installation'"
}

// checkPrimaryKeys returns an error if an existing table lacks its primary key.
func (d *database) checkPrimaryKeys(found sqltable.Found) error {
	for _, t := range d.config.Tables {
		if found.Columns[t.Name] != nil && !slices.Contains(found.Indexes, primaryKey(t)) {
			return sqltable.Reject(retrytype.CodeUnavailable,
				"postgres: table "+d.Name(t)+" lacks its primary key "+primaryKey(t),
				"if a restore is running, wait for it; if one has failed, run it again; "+
					"if the key has another name, rename its index to "+primaryKey(t),
			)
		}
	}
	return nil
}

func (d *database) readOrigin(ctx context.Context) (origin, error) {
	ctx, cancel := d.config.boundSetup(ctx)
	defer cancel()

	const query = `SELECT coalesce(max(c.oid::bigint), 0),
			coalesce(bool_or(c.relfilenode <> c.oid OR pg_stat_get_tuples_deleted(c.oid) > 0), false)
		FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = $1 AND c.relname = $2`
	var o origin
	err := d.pool.QueryRow(ctx, query, d.config.Schema, store.Identities.Name).Scan(&o.table.oid, &o.rewritten)
	if err != nil || o.table.oid == 0 {
		return o, setupError(err)
	}
	o.table.cluster = d.primary.Load().cluster

	err = d.pool.QueryRow(ctx, "SELECT coalesce(("+d.selectGeneration()+")::text::bigint, 0)").Scan(&o.generation)
	return o, setupError(err)
}

// checkNotEmptied keeps a process from taking tables that await their rows for those of a new
// installation, which would know none of the earlier requests.
func (d *database) checkNotEmptied(ctx context.Context) error {
	current, err := d.readOrigin(ctx)
	if err != nil {
		return err
	}
	if current.generation == 0 && current.rewritten {
		return errEmptied
	}
	return nil
}

// watchTables has the tables inspected in the background if err calls for that.
func (d *database) watchTables(err error) {
	if errors.Is(err, errReplaced) || d.Generation.Load() == 0 {
		d.monitor.tables.Request()
	}
}

// statementError is like notDone, and also notices replaced tables.
func (d *database) statementError(err error) error {
	err = notDone(err)
	d.watchTables(err)
	return err
}

// followTables moves the store to the current generation, unless that is incomplete.
func (d *database) followTables(ctx context.Context) error {
	if d.config.SkipSchemaCheck {
		return nil
	}

	known := d.Generation.Load()
	current, err := d.readOrigin(ctx)
	if err != nil {
		return err
	}

	switch {
	case current.table.oid == 0: // every statement fails until the table is back
		return nil
	case known == 0:
	case current.table != d.origin.Load().table:
		if err := d.checkRestored(ctx); err != nil {
			return err
		}
		if current.generation == 0 {
			return errReplaced // It was read before the restore had loaded the rows.
		}
	case current.generation != known:
		return errEmptied
	}
	d.origin.Store(&current)
	d.Generation.CompareAndSwap(known, current.generation)
	return nil
}

// checkRestored returns an error unless the tables are complete, and belong to the store's installation.
func (d *database) checkRestored(ctx context.Context) error {
	ctx, cancel := d.config.boundSetup(ctx)
	defer cancel()

	return d.inTx(ctx, func(tx pgx.Tx) error {
		// The application's indexes, triggers and foreign keys can come after the store's.
		var restoring bool
		if err := tx.QueryRow(ctx, "SELECT "+restoreRuns).Scan(&restoring); err != nil {
			return err
		}
		if restoring {
			return retrytype.Reject(retrytype.CodeUnavailable, "postgres: pg_restore is still running", nil)
		}

		steps, err := d.steps(ctx, tx)
		if err != nil {
			return err
		}
		if err := sqltable.Missing(steps, "wait for the restore; if the dump predates a migration, apply that"); err != nil {
			return err
		}

		var same bool
		if err := tx.QueryRow(ctx, d.hasIdentity(), string(d.ID())).Scan(&same); err != nil {
			return err
		}
		if !same {
			return store.Invalid("postgres: the tables now belong to another installation; restart to use them")
		}
		return nil
	})
}

// hasIdentity returns a query that reports whether $1 is the database's installation ID.
func (d *database) hasIdentity() string {
	return "SELECT EXISTS (SELECT FROM " + d.Name(store.Identities) + " WHERE value = $1)"
}

const restoreRuns = `EXISTS (SELECT FROM pg_stat_activity
	WHERE datname = current_database() AND application_name = 'pg_restore')`

// awaitRestore waits while pg_restore is connected to the database. Tables that look complete may still
// lack rows, or the application's indexes and triggers. Creating missing ones would begin a new
// installation, which knows none of the earlier requests.
func (d *database) awaitRestore(ctx context.Context) error {
	for {
		var restoring bool
		setup, cancel := d.config.boundSetup(ctx)
		err := d.pool.QueryRow(setup, "SELECT "+restoreRuns).Scan(&restoring)
		cancel()
		if err != nil || !restoring {
			return setupError(err)
		}

		d.config.Logger.Warn("postgres: waiting for pg_restore to disconnect from the database")
		if err := clock.System().Sleep(ctx, time.Second); err != nil {
			return retrytype.Reject(retrytype.CodeUnavailable, "postgres: pg_restore is still running", err)
		}
	}
}
