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
// knows. The generation is the file node of the table of identities, which changes in three ways:
//
//   - A restore recreates the table. The store moves to the new generation when all tables are complete,
//     and that changes its lineage.
//   - Maintenance, such as VACUUM FULL, moves the rows. The store goes on.
//   - TRUNCATE empties it for a restore of only the data. Nothing shows when that is complete, so the
//     store stays unusable.

// origin tells the three apart.
type origin struct {
	oid, generation int64 // of the table of identities, or 0 if there is none

	// insertedBy is the transaction that stored the installation ID. It is empty if there is no ID,
	// and with Config.SkipSchemaCheck.
	insertedBy string
}

// replacedTables is in the error of a statement that has found another generation.
const replacedTables = "replaced tables"

var errReplaced = sqltable.Reject(retrytype.CodeUnavailable,
	"postgres: the store's tables have been replaced, as by pg_restore",
	"retry; the store uses them as soon as they are complete, or logs why it cannot",
)

var errTruncated = sqltable.Misconfigured(
	"postgres: the store's tables have been truncated, as for pg_restore --data-only",
	`stop the service, finish the restore, and record it with "retryproof admin restored"`,
	nil,
)

// primaryKey returns the name that PostgreSQL gives to the primary key of t. It has at most 63 bytes.
func primaryKey(t *store.Schema) string { return fmt.Sprintf("%.58s_pkey", t.Name) }

// precondition implements sqltable.DB.Precondition. It reads no rows. PostgreSQL looks up the
// names when it plans the statement, and plans again after any change to the table or its key.
func (d *database) precondition(t *store.Schema, generation int64) string {
	hasKey := fmt.Sprintf("'%s%s'::regclass IS NOT NULL", d.Prefix, primaryKey(t))
	if generation == 0 {
		return hasKey
	}
	return fmt.Sprintf("%s AND (CASE WHEN pg_relation_filenode('%s') = '%d' THEN '1' ELSE '%s' END)::int = 1",
		hasKey, d.Name(store.Identities), generation, replacedTables)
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

	const query = `SELECT coalesce(max(c.oid::bigint), 0), coalesce(max(c.relfilenode::bigint), 0) FROM pg_class c
		JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = $1 AND c.relname = $2`
	var o origin
	err := d.pool.QueryRow(ctx, query, d.config.Schema, store.Identities.Name).Scan(&o.oid, &o.generation)
	if err != nil {
		return o, setupError(err)
	}
	if o.oid == 0 || d.config.SkipSchemaCheck {
		return o, nil
	}

	inserter := "SELECT coalesce(max(xmin::text), '') FROM " + d.Name(store.Identities) + " WHERE value = $1"
	err = d.pool.QueryRow(ctx, inserter, string(d.ID())).Scan(&o.insertedBy)
	return o, setupError(err)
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
	known := d.Generation.Load()
	current, err := d.readOrigin(ctx)
	if err != nil {
		return err
	}
	if current.generation == 0 {
		return nil
	}

	switch previous := d.origin.Load(); {
	case known == 0:
	case current.oid != previous.oid:
		if err := d.checkRestored(ctx); err != nil {
			return err
		}
		if current.insertedBy == "" && !d.config.SkipSchemaCheck {
			return errReplaced // It was read before the restore had loaded the rows.
		}
	case current.generation == known && previous.insertedBy != "":
		return nil
	case current.generation != known && current.insertedBy != previous.insertedBy:
		return errTruncated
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
		if d.config.SkipSchemaCheck {
			return nil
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
