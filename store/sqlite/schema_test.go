package sqlite_test

import (
	"database/sql"
	"testing"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/schematest"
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
