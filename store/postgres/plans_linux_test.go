//go:build integration

package postgres_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
	"github.com/retryproof/retryproof/store/internal/txtest"
	"github.com/retryproof/retryproof/store/postgres"
)

// plannedTables returns a table of each shape, or all of the library's with -full.
func plannedTables() []*store.Schema {
	shapes := []string{"operations", "queue_messages", "inbox", "inbox_dead_letters"}
	return slices.DeleteFunc(slices.Clone(retryproof.Tables()), func(table *store.Schema) bool {
		return table.Name == store.Identities.Name || !*full && !slices.Contains(shapes, table.Name)
	})
}

// insertNumbered returns the SQL that inserts the rows first to last. They differ only in the last column of
// the key, so that every shorter prefix matches them all.
func insertNumbered(schema string, table *store.Schema, first, last int) string {
	casts := map[store.Kind]string{store.Integer: "", store.String: "::text", store.Blob: "::text::bytea"}
	values := make([]string, len(table.Columns))
	for i, c := range table.Columns {
		values[i] = "1" + casts[c.Kind]
		if i == table.Key-1 {
			values[i] = "n" + casts[c.Kind]
		}
	}
	return fmt.Sprintf("INSERT INTO %s.%s (%s) SELECT %s FROM generate_series(%d, %d) n;", schema, table.Name,
		strings.Join(sqltable.Names(table.Columns), ", "), strings.Join(values, ", "), first, last)
}

func numberedValue(c store.Column, n int) store.Value {
	if c.Kind == store.Integer {
		return store.N(n)
	}
	return store.Value{Kind: c.Kind, Text: fmt.Sprint(n)}
}

// numberedKeys returns the keys of the rows first to last of [insertNumbered].
func numberedKeys(table *store.Schema, first, last int) (keys []store.Key) {
	for n := first; n <= last; n++ {
		var values []store.Value
		for _, c := range table.Columns[:table.Key-1] {
			values = append(values, numberedValue(c, 1))
		}
		keys = append(keys, table.At(append(values, numberedValue(table.Columns[table.Key-1], n))...))
	}
	return keys
}

// useRows reads, updates and deletes the rows with the given keys, and lists some through each index.
func useRows(ctx context.Context, db store.DB, keys []store.Key) error {
	table := keys[0].Table
	rows, err := db.Read(ctx, keys...)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(rows, func(row store.Row) bool { return row == nil }) {
		return fmt.Errorf("a row of %s is missing", table.Name)
	}

	for _, index := range append([]store.Index{{}}, table.Indexes...) {
		list := store.List{Table: table, Index: index.Name, Limit: 2}
		for _, column := range table.Order(index.Name) {
			list.Prefix = append(list.Prefix, rows[0][column])
			if _, err := db.List(ctx, list); err != nil {
				return err
			}
		}

		list.Prefix, list.After = list.Prefix[:len(list.Prefix)/2], list.Prefix
		if _, err := db.List(ctx, list); err != nil {
			return err
		}
	}

	if table.Versioned() {
		err := db.Update(ctx, store.Op{Reads: keys, Decide: func(tx *store.Tx) error {
			for _, key := range keys {
				tx.SetRow(key, slices.Clone(tx.Row(key)))
			}
			return nil
		}})
		if err != nil {
			return err
		}
	}
	return db.Update(ctx, store.Op{Reads: keys, Deferred: true, Decide: func(tx *store.Tx) error {
		for _, key := range keys {
			tx.SetRow(key, nil)
		}
		return nil
	}})
}

// A planRoute is one way in which the store's statements reach the server.
type planRoute struct {
	sql, pooled bool
	run         func(ctx context.Context, fx txtest.Fixture, keys []store.Key) error
}

func onPrivateConnection(ctx context.Context, fx txtest.Fixture, keys []store.Key) error {
	return useRows(ctx, fx.DB, keys)
}

func inTransact(isolation store.Isolation) func(context.Context, txtest.Fixture, []store.Key) error {
	return func(ctx context.Context, fx txtest.Fixture, keys []store.Key) error {
		opts := store.TxOptions{Reads: keys, Isolation: isolation}
		return fx.Transact(ctx, opts, func(ctx context.Context, tx txtest.Tx) error { return useRows(ctx, tx.DB, keys) })
	}
}

func inOwnTransaction(ctx context.Context, fx txtest.Fixture, keys []store.Key) error {
	tx, err := fx.Begin(ctx, false)
	if err != nil {
		return err
	}
	if err := useRows(ctx, tx.DB, keys); err != nil {
		_ = tx.Rollback(ctx)
		return err
	}
	return tx.Commit(ctx)
}

// The server caches its plans while it takes the tables for empty. They then grow, and nothing analyzes them.
func TestPlans_ReadFewRowsAfterAnEmptyTableWasAnalyzed(t *testing.T) {
	t.Parallel()
	routes := map[string]planRoute{
		"private":             {run: onPrivateConnection},
		"behind a pooler":     {run: onPrivateConnection, pooled: true},
		"pgx":                 {run: inTransact(store.ReadCommitted)},
		"pgx repeatable read": {run: inTransact(store.RepeatableRead)},
		"pgx own transaction": {run: inOwnTransaction},
		"sql":                 {run: inTransact(store.ReadCommitted), sql: true},
		"sql own transaction": {run: inOwnTransaction, sql: true},
	}
	for name, route := range routes {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testPlans(t, route)
		})
	}
}

func testPlans(t *testing.T, route planRoute) {
	const batch, warmUps, grown = 10, 6, 4000 // the server caches a plan after five executions

	schema, address := newSchema(t), testservice.Postgres(t)
	config := postgres.Config{Schema: schema, Migrate: true, Pooled: route.pooled}
	observer := newHandle(t, testservice.PostgresAdmin(t, address))
	execute := func(t *testing.T, statements string) {
		_, err := observer.ExecContext(t.Context(), statements)
		must(t, err)
	}

	// The end of this subtest closes its connections, which makes them report their statistics.
	t.Run("use", func(t *testing.T) {
		named := withParams(t, address, "application_name", schema)
		var fx txtest.Fixture
		if route.sql {
			s := newSQLStore(t, named, config)
			fx = txtest.FromSQL(s, s.Pool())
		} else {
			fx = fixtureOf(newStore(t, named, config))
		}

		for _, table := range plannedTables() {
			execute(t, insertNumbered(schema, table, 1, batch)+
				fmt.Sprintf("ALTER TABLE %s.%s SET (autovacuum_enabled = off); DELETE FROM %[1]s.%[2]s", schema, table.Name))
			execute(t, "ANALYZE "+schema+"."+table.Name)

			for round := range warmUps + 1 {
				if round == warmUps {
					execute(t, insertNumbered(schema, table, batch+2, grown))
				}
				execute(t, insertNumbered(schema, table, 1, batch+1))
				must(t, route.run(t.Context(), fx, numberedKeys(table, 1, batch)))
				must(t, route.run(t.Context(), fx, numberedKeys(table, batch+1, batch+1)))
			}
		}
	})

	count := func(query string, args ...any) (n int64) {
		must(t, observer.QueryRowContext(t.Context(), query, args...).Scan(&n))
		return n
	}
	awaitAtMost(t, "open connections", 0, func() int64 {
		return count("SELECT count(*) FROM pg_stat_activity WHERE application_name = $1", schema)
	})

	const rowsRead = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE schemaname = $1 AND relname = $2"
	for _, table := range plannedTables() {
		n := count(rowsRead, schema, table.Name)
		if n < batch || n >= grown {
			t.Errorf("%s: the server has read %d rows, want fewer than one scan's %d", table.Name, n, grown)
		}
	}
}

func TestPlans_LeaveTheApplicationsSettingAlone(t *testing.T) {
	t.Parallel()
	s := newStore(t, testservice.Postgres(t), postgres.Config{Schema: newSchema(t), Migrate: true})
	keys := numberedKeys(plannedTables()[0], 1, 2)

	for _, isolation := range []store.Isolation{store.ReadCommitted, store.RepeatableRead} {
		var setting string
		must(t, s.Transact(t.Context(), store.TxOptions{Reads: keys, Isolation: isolation}, func(ctx context.Context, tx pgx.Tx) error {
			return tx.QueryRow(ctx, "SHOW enable_seqscan").Scan(&setting)
		}))
		if setting != "on" {
			t.Errorf("isolation %d: enable_seqscan is %q, want on", isolation, setting)
		}
	}
}

// With sequential scans disabled and JIT on, a trigger that has to scan a table is compiled at each execution.
func TestPlans_TriggersRunWithoutJITAndTheApplicationKeepsItsOwn(t *testing.T) {
	t.Parallel()
	schema := newSchema(t)
	s := newStore(t, testservice.Postgres(t), postgres.Config{Schema: schema, Migrate: true})
	client, err := retryproof.New(s, retryproof.Config{Service: "shop"})
	must(t, err)
	job, err := retryproof.DefineJob(client, "mail", func(context.Context, int) error { return nil })
	must(t, err)

	_, err = s.Pool().Exec(t.Context(), fmt.Sprintf(`
		CREATE FUNCTION %[1]s.cheap() RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN
			ASSERT current_setting('enable_seqscan') = 'on' OR current_setting('jit') = 'off', 'a scan would be compiled';
			RETURN true;
		END $$;
		CREATE FUNCTION %[1]s.audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			PERFORM %[1]s.cheap();
			RETURN NULL;
		END $$;
		CREATE TRIGGER audit AFTER INSERT OR UPDATE ON %[1]s.operations EXECUTE FUNCTION %[1]s.audit()`, schema))
	must(t, err)

	for _, want := range []string{"on", "off"} {
		scope := retryproof.Scope{Endpoint: "order", Key: retryproof.Key(want)}
		got, err := retryproof.Once(t.Context(), client, scope, 0, func(ctx context.Context, tx pgx.Tx) (jit string, err error) {
			if _, err := tx.Exec(ctx, "SET LOCAL jit = "+want); err != nil {
				return "", err
			}
			started, err := job.Start(ctx, tx, 1)
			if err != nil {
				return "", err
			}
			if err := job.Cancel(ctx, tx, started.ID); err != nil {
				return "", err
			}
			return jit, tx.QueryRow(ctx, "SHOW jit").Scan(&jit)
		})
		if got != want || err != nil {
			t.Errorf("got the setting %q and the error %v, want %s", got, err, want)
		}
	}
}

func TestPlans_RoleWithoutSetConfigIsToldWhatToGrant(t *testing.T) {
	t.Parallel()
	address := testservice.FreshPostgres(t)
	s := newStore(t, address, postgres.Config{Migrate: true})
	runStatement(t, testservice.PostgresAdmin(t, address), "REVOKE EXECUTE ON FUNCTION pg_catalog.set_config FROM PUBLIC")

	err := s.Transact(t.Context(), store.TxOptions{Lock: "order"}, func(context.Context, pgx.Tx) error { return nil })
	if retrytype.CodeOf(err) != retrytype.CodeMisconfigured || !strings.Contains(err.Error(), "EXECUTE") {
		t.Errorf("got %v, want CodeMisconfigured and the missing grant", err)
	}
}
