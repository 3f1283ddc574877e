package postgres_test

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/patterns/locator"
	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/storetest"
)

// tables are the suite's and all that concepts keep.
var tables = slices.Concat(storetest.Tables(), payments.Tables(), saga.Tables(), locator.Tables())

// schemas are made once and emptied for the next case: to make all tables takes longer than most
// cases.
type schemas struct {
	url  string
	mu   sync.Mutex
	free []string
}

var (
	testSchemas sync.Map     // of *schemas by URL
	madeSchemas atomic.Int64 // one count for all: two URLs may lead to one database
)

func schemaFor(t *testing.T, url string) string {
	t.Helper()
	all, _ := testSchemas.LoadOrStore(url, &schemas{url: url})
	s := all.(*schemas)
	s.mu.Lock()
	name := ""
	if n := len(s.free); n > 0 {
		name, s.free = s.free[n-1], s.free[:n-1]
	}
	s.mu.Unlock()
	if name == "" {
		name = fmt.Sprintf("suite_%x_%d", os.Getpid(), madeSchemas.Add(1))
	}
	t.Cleanup(func() {
		pool, err := pgxpool.New(context.Background(), url)
		if err != nil {
			return
		}
		defer pool.Close()
		var all []string
		for _, table := range append(tables[:len(tables):len(tables)], store.Identities) {
			all = append(all, "DELETE FROM "+name+"."+table.Name)
		}
		if _, err := pool.Exec(context.Background(), strings.Join(all, "; "), pgx.QueryExecModeSimpleProtocol); err == nil {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.free = append(s.free, name)
		}
	})
	return name
}

func open(t *testing.T, c postgres.Config) *postgres.Store {
	t.Helper()
	c.Tables, c.Migrate = tables, true
	s, err := postgres.Open(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func database(t *testing.T, c postgres.Config, overSQL bool) storetest.Database {
	t.Helper()
	s := open(t, c)
	config, err := pgxpool.ParseConfig(c.URL)
	if err != nil {
		t.Fatal(err)
	}
	config.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeExec
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	d := storetest.Database{DB: s, Within: func(ctx context.Context, fn func(store.DB) error) error {
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error { return fn(s.Within(tx)) })
	}}
	if overSQL {
		db := stdlib.OpenDBFromPool(pool)
		d.Within = func(ctx context.Context, fn func(store.DB) error) error {
			tx, err := db.BeginTx(ctx, &sql.TxOptions{})
			if err != nil {
				return err
			}
			defer func() { _ = tx.Rollback() }()
			if err := fn(s.SQL(nil).Within(tx)); err != nil {
				return err
			}
			return tx.Commit()
		}
	}
	d.Second = func(t *testing.T) storetest.Database { return database(t, c, overSQL) }
	d.Reopen = d.Second
	return d
}

// case 20: the second one is behind a transaction pooler, where every transaction may run on another
// connection.
func TestStore(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name    string
		service func(testing.TB) string
		overSQL bool
	}{{"store=postgres", testservice.Postgres, false}, {"store=postgres-pooled", testservice.PgBouncer, true}} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			url := c.service(t)
			storetest.Run(t, storetest.Traits{Tables: tables}, func(t *testing.T) storetest.Database {
				return database(t, postgres.Config{URL: url, Schema: schemaFor(t, url)}, c.overSQL)
			})
		})
	}
}
