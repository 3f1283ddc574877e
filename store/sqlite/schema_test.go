package sqlite_test

import (
	"database/sql"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/schematest"
	"github.com/retryproof/retryproof/store/internal/txtest"
	"github.com/retryproof/retryproof/store/sqlite"
)

func TestSchema_FeaturesWorkAlone(t *testing.T) {
	t.Parallel()
	schematest.Features(t, func(t *testing.T, features []store.Feature) store.Transactor[*sql.Tx] {
		return mode{}.open(t, sqlite.Config{Path: mode{}.newPath(t), Features: features})
	})
}

func TestSchema_GeneratedMigrationsApply(t *testing.T) {
	t.Parallel()
	schematest.Migrations(t, func(t *testing.T) schematest.Database {
		path := mode{}.newPath(t)
		return schematest.Database{
			Dialect: "sqlite",
			DSN:     path,
			Check: func(features []store.Feature, tables []*store.Schema) error {
				s, err := sqlite.Open(t.Context(), sqlite.Config{Path: path, Features: features, Tables: tables})
				if err != nil {
					return err
				}
				return s.Close()
			},
		}
	})
}

func TestSchema_RejectsOtherFormats(t *testing.T) {
	t.Parallel()
	schematest.Format(t, func(t *testing.T) schematest.Opener {
		path := mode{}.newPath(t)
		return func(migrate bool, tables ...*store.Schema) (store.DB, error) {
			s, err := sqlite.Open(t.Context(), sqlite.Config{Path: path, Tables: tables, Migrate: migrate})
			if err == nil {
				t.Cleanup(func() { _ = s.Close() })
			}
			return s, err
		}
	})
}

// SQLite does not wait for the lock that it needs to switch a new file to WAL mode.
func TestOpen_WaitsForAnotherProcessThatCreatesTheFile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, err := sqlite.Open(t.Context(), sqlite.Config{Path: lockedNewFile(t), Migrate: true})
		txtest.Must(t, err)
		txtest.Must(t, s.Close())
	})
}

func TestNew_WaitsForAnotherProcessThatCreatesTheFile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, err := sql.Open("sqlite", sqlite.Config{Path: lockedNewFile(t)}.DSN())
		txtest.Must(t, err)
		defer func() { _ = db.Close() }()

		s, err := sqlite.New(t.Context(), db, sqlite.Config{Migrate: true})
		txtest.Must(t, err)
		txtest.Must(t, s.Close())
	})
}

// lockedNewFile returns the path of a new database whose write lock another connection holds for
// the next 200 ms.
func lockedNewFile(t *testing.T) string {
	path := mode{}.newPath(t)
	other, err := sql.Open("sqlite", "file:"+path+"?_txlock=immediate")
	txtest.Must(t, err)
	t.Cleanup(func() { _ = other.Close() })

	tx, err := other.BeginTx(t.Context(), nil)
	txtest.Must(t, err)
	time.AfterFunc(200*time.Millisecond, func() { _ = tx.Rollback() })
	return path
}

func TestSchema_PrefixWorksOrIsRejected(t *testing.T) {
	t.Parallel()
	for prefix, works := range map[string]bool{
		"order": true, "_Café$2_": true, "my-app_": false, "2fa_": false, "main.": false, "SQLite_": false,
	} {
		s, err := sqlite.Open(t.Context(), sqlite.Config{
			Path:     ":memory:",
			Prefix:   prefix,
			Features: []store.Feature{store.FeatureKeys},
			Migrate:  true,
		})
		if err == nil {
			_ = s.Close()
		}

		rejected := err != nil && strings.Contains(err.Error(), "Config.Prefix")
		if works && err != nil {
			t.Errorf("prefix %s: %v", prefix, err)
		}
		if !works && !rejected {
			t.Errorf("prefix %s: got %v, want an error about Config.Prefix", prefix, err)
		}
	}
}
