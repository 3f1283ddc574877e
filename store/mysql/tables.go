package mysql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// Tables returns the migration steps for the store's tables and whether each has been applied. It
// fails if an existing column has the wrong type, or the database another format ([store.CheckFormat]).
func (s *Store) Tables(ctx context.Context) ([]store.MigrationStep, error) {
	const filter = " WHERE table_schema = DATABASE()"
	d := s.db

	if err := sqltable.CheckFormat(ctx, d, d.exists); err != nil {
		return nil, err
	}
	columns, err := d.catalog(ctx, "SELECT table_name, column_name, column_type FROM information_schema.columns"+filter)
	if err != nil {
		return nil, err
	}
	indexes, err := d.catalog(ctx, "SELECT table_name, index_name FROM information_schema.statistics"+filter)
	if err != nil {
		return nil, err
	}

	found := sqltable.Found{Columns: map[string][]string{}}
	for _, row := range columns {
		tableName, column, columnType := row[0], row[1], row[2]
		if t := d.declared(tableName); t != nil {
			found.Columns[t.Name] = append(found.Columns[t.Name], column)
			err = errors.Join(err, d.checkType(t, column, columnType))
		}
	}
	for _, row := range indexes {
		tableName, index := row[0], row[1]
		if d.declared(tableName) != nil {
			found.Indexes = append(found.Indexes, index)
		}
	}
	return d.dialect.Steps(d.config.Tables, found), err
}

// declared returns the schema in Config.Tables whose MySQL table name, including Config.Prefix, is
// name. It returns nil if there is none.
func (d *database) declared(name string) *store.Schema {
	for _, t := range d.config.Tables {
		if d.dialect.CatalogName(t) == name {
			return t
		}
	}
	return nil
}

// checkType returns an error unless actual, the type of an existing column, is the type that the
// store would create. Another type could truncate values or treat distinct keys as equal.
func (d *database) checkType(t *store.Schema, column, actual string) error {
	i := slices.Index(sqltable.Names(t.Columns), column)
	if i < 0 { // added by a newer version
		return nil
	}

	want := d.dialect.Type(t, i)
	if strings.Replace(actual, "bigint(20)", "bigint", 1) == want {
		return nil
	}
	problem := fmt.Sprintf("column %s.%s has type %s, which the store does not support", d.dialect.CatalogName(t), column, actual)
	return unsafeSetup(problem, "change the column's type to "+want)
}

// checkTables returns every problem of the schema: a missing table or privilege, wrong Vitess
// routing, or a table that does not use InnoDB. Config.AllowUnsafe can waive the last for the
// application's tables.
func (s *Store) checkTables(ctx context.Context) error {
	steps, err := s.Tables(ctx)
	if err != nil {
		return err
	}
	tables, err := s.db.catalog(ctx, `SELECT table_name, engine FROM information_schema.tables
		WHERE table_schema = DATABASE() AND engine <> 'InnoDB'`)
	if err != nil {
		return err
	}

	// The catalog hides a table from a user without rights on it.
	const hint = `set Config.Migrate or apply the output of "retryproof migrate generate" ` +
		"(of migration.Generate, with Config.Tables); " +
		"if the table exists, GRANT the user SELECT, INSERT, UPDATE and DELETE on it"

	errs := []error{sqltable.Missing(steps, hint+sqltable.FeaturesHint(steps)), s.db.checkGrants(ctx)}
	if s.db.sharded() {
		errs = append(errs, s.db.checkVSchema(ctx))
	}
	for _, row := range tables {
		name, engine := row[0], row[1]
		problem := fmt.Sprintf("table %s uses the %s engine, so its writes may survive a rollback and repeat on retry",
			name, engine)
		switch {
		case s.db.declared(name) != nil: // one of the store's tables
			errs = append(errs, unsafeSetup(problem, "convert the table to InnoDB"))
		case !slices.Contains(s.db.config.AllowUnsafe, name):
			errs = append(errs, unsafeSetup(problem, "convert the table to InnoDB, or "+waiverHint))
		}
	}
	return errors.Join(errs...)
}

// Migrate creates missing tables, columns and indexes. Each step commits separately; after a
// failure, call it again. Several processes may call it concurrently.
//
// A step that waits for a table blocks the queries behind it, so it gives up after one second and
// tries again later, 20 times at most. If ctx has no deadline, each attempt may take 15 minutes.
func (s *Store) Migrate(ctx context.Context) error {
	const maxAttempts = 20

	for attempt := 1; ; attempt++ {
		steps, err := s.Tables(ctx)
		if err != nil || sqltable.Script(steps) == "" {
			return err
		}

		err = s.db.apply(ctx, steps)
		blocked := number(err) == erLockTimeout || number(err) == erDeadlock
		if !blocked || attempt == maxAttempts || clock.System().Sleep(ctx, 2*time.Second) != nil {
			return err
		}
	}
}

// Drop deletes the store's tables and all their data. It leaves tables that [Config.Features] and
// [Config.Tables] do not select.
func (s *Store) Drop(ctx context.Context) error {
	steps := s.db.dialect.Steps(s.db.config.Tables, sqltable.Found{})
	for i := range steps {
		steps[i].SQL = steps[i].Undo
	}
	return s.db.apply(ctx, steps)
}

// migrationTimeout limits one migration attempt if the context has no deadline. It is long because
// a step may build an index on a large table.
const migrationTimeout = 15 * time.Minute

// apply runs the SQL of the migration steps that have not been applied. A step waits at most one
// second for its table's lock.
func (d *database) apply(ctx context.Context, steps []store.MigrationStep) error {
	// These errors mean that another process has just applied the step.
	const duplicateColumn, duplicateIndex = 1060, 1061

	setup, cancel := d.bound(ctx, 0)
	defer cancel()

	c, err := d.acquire(setup, "")
	if err != nil {
		return err
	}
	defer c.release(ctx)

	c.setTimeout("lock_wait_timeout", time.Second)
	// begin sends the lock timeout, and checks that the server is the primary.
	if err := c.begin(setup, d.settings.isolation); err != nil {
		return err
	}
	c.open = false // Schema statements commit implicitly.

	if _, ok := ctx.Deadline(); !ok {
		ctx, cancel = context.WithTimeout(ctx, migrationTimeout)
		defer cancel()
	}
	for _, step := range steps {
		if step.Applied {
			continue
		}
		err := c.Exec(ctx, step.SQL)
		if n := number(err); err != nil && n != duplicateColumn && n != duplicateIndex {
			return setupError(fmt.Errorf("%s: %w", step.Object, err))
		}
	}
	return nil
}

func (d *database) exists(ctx context.Context, t *store.Schema) (bool, error) {
	const query = "SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = ?"
	rows, err := d.catalog(ctx, query, d.dialect.CatalogName(t))
	return len(rows) > 0, err
}

// catalog runs a query of information_schema. On a sharded keyspace, it combines the rows of the global
// keyspace with those of any shard that responds.
func (d *database) catalog(ctx context.Context, query string, args ...any) ([][4]string, error) {
	rows, err := d.query(ctx, d.config.GlobalKeyspace, query, args...)
	if err != nil {
		return nil, err
	}

	for shard := range *d.shards.Load() {
		var more [][4]string
		if more, err = d.query(ctx, shard, query, args...); err == nil {
			return append(rows, more...), nil
		}
	}
	return rows, err
}

// query runs a query for metadata. target is the Vitess keyspace or shard to query, or empty for
// the default database. The result may have up to five columns, of which the first four are
// returned as strings. NULL becomes "".
func (d *database) query(ctx context.Context, target, query string, args ...any) (out [][4]string, err error) {
	ctx, cancel := d.bound(ctx, 2*d.config.Timeout) // The catalog is slow on a server with many tables.
	defer cancel()

	conn, err := d.acquire(ctx, target)
	if err != nil {
		return nil, err
	}
	defer conn.release(ctx)

	rows, err := conn.raw.QueryContext(ctx, d.unshared(query), args...)
	if err != nil {
		return nil, setupError(err)
	}
	defer func() { _ = rows.Close() }()

	columns, err := rows.Columns()
	for err == nil && rows.Next() {
		var v [4]sql.NullString
		err = rows.Scan([]any{&v[0], &v[1], &v[2], &v[3], new(any)}[:len(columns)]...)
		out = append(out, [4]string{v[0].String, v[1].String, v[2].String, v[3].String})
	}
	return out, setupError(errors.Join(err, rows.Err()))
}
