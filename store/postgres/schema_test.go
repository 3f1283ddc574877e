//go:build integration

package postgres_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/schematest"
	"github.com/retryproof/retryproof/store/migration"
	"github.com/retryproof/retryproof/store/postgres"
)

func TestSchema_FeaturesWorkAlone(t *testing.T) {
	t.Parallel()
	schematest.Features(t, func(t *testing.T, features []store.Feature) store.Transactor[pgx.Tx] {
		return newStore(t, application(t), postgres.Config{Schema: newSchema(t), Features: features, Migrate: true})
	})
}

func TestSchema_GeneratedMigrationsApply(t *testing.T) {
	t.Parallel()
	schematest.Migrations(t, func(t *testing.T) schematest.Database {
		address, schema := application(t), newSchema(t)
		return schematest.Database{
			Dialect:   "postgres",
			DSN:       address,
			Namespace: schema,
			Check: func(features []store.Feature, tables []*store.Schema) error {
				s, err := postgres.Open(t.Context(), postgres.Config{
					URL:      address,
					Schema:   schema,
					Features: features,
					Tables:   tables,
				})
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
		address, schema := application(t), newSchema(t)
		return func(migrate bool, tables ...*store.Schema) (store.DB, error) {
			s, err := postgres.Open(t.Context(), postgres.Config{URL: address, Schema: schema, Tables: tables, Migrate: migrate})
			if err == nil {
				t.Cleanup(func() { _ = s.Close() })
			}
			return s, err
		}
	})
}

func TestSchema_ReservedOrLongNameWorks(t *testing.T) {
	t.Parallel()
	// With 41 characters, PostgreSQL shortens the names of several indexes.
	long := fmt.Sprintf("%.41s", uniqueName()+strings.Repeat("x", 41))
	for _, schema := range []string{"order", "user", long} {
		t.Run(schema, func(t *testing.T) {
			t.Parallel()
			address := testservice.Postgres(t)
			t.Cleanup(func() { runStatement(t, address, `DROP SCHEMA IF EXISTS "`+schema+`" CASCADE`) })

			config := postgres.Config{URL: address, Schema: schema}
			migrated := open(t, config)
			mustClaim(t, migrated, "k1", "a")

			reopened, err := postgres.Open(t.Context(), config)
			must(t, err)
			must(t, reopened.Close())

			// The index of an existing table is built by other statements.
			runStatement(t, address, fmt.Sprintf(`DROP INDEX "%s".%[1]s_operation_evidence_quotes`, schema))
			must(t, migrated.Migrate(t.Context()))
			steps, err := migrated.Tables(t.Context())
			must(t, err)
			for _, step := range steps {
				if !step.Applied {
					t.Errorf("%s is missing after the migration", step.Object)
				}
			}
			must(t, migrated.Drop(t.Context()))
		})
	}
}

func TestSchema_GeneratedMigrationAcceptsAReservedName(t *testing.T) {
	t.Parallel()
	config := postgres.Config{URL: testservice.Postgres(t), Schema: "group", Features: []store.Feature{store.FeatureKeys}}
	t.Cleanup(func() { runStatement(t, config.URL, `DROP SCHEMA IF EXISTS "group" CASCADE`) })

	files, err := migration.Generate(migration.Config{
		Dialect:   "postgres",
		Format:    "golang-migrate",
		Namespace: config.Schema,
		Features:  config.Features,
	})
	must(t, err)
	up, down := files[0].SQL, files[1].SQL

	runStatement(t, config.URL, up)
	s, err := postgres.Open(t.Context(), config)
	must(t, err)
	must(t, s.Close())
	runStatement(t, config.URL, down)
}

func TestSchema_UnusableNameIsRejected(t *testing.T) {
	t.Parallel()
	// In the long schema, PostgreSQL would shorten both of these indexes to the same name.
	notes := store.NewTable("notes_of_every_customer",
		func(id *string, c *store.Columns) { store.Text(c, "id", id) },
		store.Index{Name: "first", By: []string{"id"}},
		store.Index{Name: "second", By: []string{"id"}},
	)

	for _, schema := range []string{"pg_shop", strings.Repeat("x", 41)} {
		_, err := postgres.Open(t.Context(), postgres.Config{
			URL:    testservice.Postgres(t),
			Schema: schema,
			Tables: []*store.Schema{notes.Schema},
		})
		if err == nil || !strings.Contains(err.Error(), "Config.Schema") {
			t.Errorf("schema %s: got %v, want an error about Config.Schema", schema, err)
		}
	}
}
