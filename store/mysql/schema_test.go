package mysql_test

import (
	"database/sql"
	"testing"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/schematest"
	"github.com/retryproof/retryproof/store/mysql"
)

func TestSchema_FeaturesWorkAlone(t *testing.T) {
	t.Parallel()
	schematest.Features(t, func(t *testing.T, features []store.Feature) store.Transactor[*sql.Tx] {
		return newStore(t, connect(t, newDSN(t)), mysql.Config{Features: features})
	})
}

func TestSchema_GeneratedMigrationsApply(t *testing.T) {
	t.Parallel()
	schematest.Migrations(t, func(t *testing.T) schematest.Database {
		dsn := newDSN(t)
		return schematest.Database{
			Dialect: "mysql",
			DSN:     dsn,
			Check: func(features []store.Feature, tables []*store.Schema) error {
				s, err := mysql.New(t.Context(), connect(t, dsn), mysql.Config{Features: features, Tables: tables})
				if err != nil {
					return err
				}
				return s.Close()
			},
		}
	})
}
