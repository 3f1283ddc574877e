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
// knows. The generation is the OID of the table of identities, which changes when a restore recreates it.
// The store moves to the new generation when all tables are complete, and that changes its lineage.
//
// Maintenance and TRUNCATE keep the OID. So does a load of only the data, which needs a stopped service.

// replacedTables is in the error of a statement that has found another generation.
const replacedTables = "replaced tables"

var errReplaced = sqltable.Reject(retrytype.CodeUnavailable,
	"postgres: the store's tables have been replaced, as by pg_restore",
	"retry; the store uses them as soon as they are complete, or logs why it cannot",
)

// primaryKey returns the name that PostgreSQL gives to the primary key of t. It has at most 63 bytes.
func primaryKey(t *store.Schema) string { return fmt.Sprintf("%.58s_pkey", t.Name) }

// precondition returns an SQL condition that makes a statement on t fail during or after the
// restore of a dump. It requires the table's primary key, which a restore adds last. Unless
// generation is 0, it also requires the table of identities to still have that OID, which changes
// when it is recreated.
//
// The condition reads no row: PostgreSQL evaluates it when it prepares the statement, and again
// after any change to the relations that it names.
//
// A statement must name t before this condition. Otherwise it could look up the old OID, wait for a
// restore's lock on t, and then use the new table.
func (d *database) precondition(t *store.Schema, generation int64) string {
	hasKey := fmt.Sprintf("'%s%s'::regclass IS NOT NULL", d.Prefix, primaryKey(t))
	if generation == 0 {
		return hasKey
	}
	// Casting the text replacedTables to an integer raises the error.
	return fmt.Sprintf("%s AND (CASE WHEN '%s'::regclass = '%d'::oid THEN '1' ELSE '%s' END)::int = 1",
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

// readGeneration returns the OID of the table of identities, or 0 if that does not exist. The OID
// changes when a restore recreates the store's tables, so it identifies their generation.
func (d *database) readGeneration(ctx context.Context) (int64, error) {
	ctx, cancel := d.config.boundSetup(ctx)
	defer cancel()

	const query = "SELECT coalesce(to_regclass($1::text)::oid::bigint, 0)"
	var generation int64
	err := d.pool.QueryRow(ctx, query, d.Name(store.Identities)).Scan(&generation)
	return generation, setupError(err)
}

// watchTables triggers a background run of [database.followTables], which lets the store use its tables
// again after a restore. It does so if err reports that the tables have been replaced, or if the store
// does not know their generation (an OID that changes when they are recreated).
func (d *database) watchTables(err error) {
	if errors.Is(err, errReplaced) || d.Generation.Load() == 0 {
		d.monitor.tables.Request()
	}
}

// statementError converts the error of a statement to a store error, like notDone. It also
// triggers a background check if the tables were replaced or access was denied.
func (d *database) statementError(err error) error {
	err = notDone(err)
	d.watchTables(err)
	d.watchAccess(err)
	return err
}

// followTables lets the store use its tables again after a restore has recreated them. Statements
// require the generation that the store knows, which is the OID of the table of identities.
// followTables adopts the current one: immediately if none is known yet (0), and otherwise only
// once the restore is complete.
func (d *database) followTables(ctx context.Context) error {
	if d.config.SkipSchemaCheck {
		return nil
	}

	known := d.Generation.Load()
	current, err := d.readGeneration(ctx)
	if err != nil {
		return err
	}

	if current == 0 || current == known { // without the table, every statement fails
		return nil
	}

	if known != 0 {
		if err := d.checkRestored(ctx); err != nil {
			return err
		}
	}
	d.Generation.CompareAndSwap(known, current)
	return nil
}

// checkRestored returns an error unless the tables are complete, and belong to the store's installation.
func (d *database) checkRestored(ctx context.Context) error {
	ctx, cancel := d.config.boundSetup(ctx)
	defer cancel()

	return d.inTx(ctx, func(tx pgx.Tx) error {
		// Complete store tables do not prove that the restore has ended. pg_restore may create the
		// application's indexes, triggers and foreign keys after the store's, so it must have
		// disconnected.
		var restoring bool
		if err := tx.QueryRow(ctx, "SELECT "+restoreRuns).Scan(&restoring); err != nil {
			return err
		}
		if restoring {
			return restoreRunsError(nil)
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

const (
	fromRestores = "FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'pg_restore'"
	restoreRuns  = "EXISTS (SELECT " + fromRestores + ")"

	// The store cannot tell a pooler's idle connection from a restore between two statements.
	restoreRunsHint = "if the load has ended, a pooler such as PgBouncer has kept its connection; " +
		"as the role that loaded the dump, run " +
		"SELECT pg_terminate_backend(pid) " + fromRestores
)

func restoreRunsError(cause error) error {
	return &retrytype.Error{
		Outcome: retrytype.NotDone,
		Code:    retrytype.CodeUnavailable,
		Message: "postgres: pg_restore is still connected",
		Hint:    restoreRunsHint,
		Err:     cause,
	}
}

// awaitRestore waits while pg_restore is connected to the database, so that the store does not check or
// migrate a half-restored schema. Tables that look complete may still lack rows, or the application's
// indexes and triggers. And if the store created the tables that are still missing, it would begin a
// new installation, which has no record of the earlier requests.
func (d *database) awaitRestore(ctx context.Context) error {
	for {
		var restoring bool
		setup, cancel := d.config.boundSetup(ctx)
		err := d.pool.QueryRow(setup, "SELECT "+restoreRuns).Scan(&restoring)
		cancel()
		if err != nil || !restoring {
			return setupError(err)
		}

		d.config.Logger.Warn("postgres: waiting for pg_restore to disconnect from the database", "hint", restoreRunsHint)
		if err := clock.System().Sleep(ctx, time.Second); err != nil {
			return restoreRunsError(err)
		}
	}
}
