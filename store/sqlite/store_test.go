package sqlite_test

import (
	"context"
	"database/sql"
	"path/filepath"
	"slices"
	"testing"

	"github.com/retryproof/retryproof/patterns/locator"
	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/sqlite"
	"github.com/retryproof/retryproof/store/storetest"
)

// tables are the suite's and all that concepts keep.
var tables = slices.Concat(storetest.Tables(), payments.Tables(), saga.Tables(), locator.Tables())

func open(t *testing.T, path string) *sqlite.Store {
	t.Helper()
	s, err := sqlite.Open(t.Context(), sqlite.Config{Path: path, Migrate: true, Tables: tables})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func database(s *sqlite.Store, path string) storetest.Database {
	d := storetest.Database{DB: s, Within: func(ctx context.Context, fn func(store.DB) error) error {
		return s.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx *sql.Tx) error { return fn(s.Within(tx)) })
	}}
	if path != ":memory:" {
		d.Second = func(t *testing.T) storetest.Database { return database(open(t, path), path) }
		d.Reopen = func(t *testing.T) storetest.Database {
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			return database(open(t, path), path)
		}
	}
	return d
}

func TestStore(t *testing.T) {
	t.Parallel()
	for _, place := range []string{"file", "memory"} {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			storetest.Run(t, storetest.Traits{Tables: tables}, func(t *testing.T) storetest.Database {
				path := ":memory:"
				if place == "file" {
					path = filepath.Join(t.TempDir(), "store.db")
				}
				return database(open(t, path), path)
			})
		})
	}
}
