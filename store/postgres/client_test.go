package postgres_test

import (
	"database/sql"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/internal/txtest"
	"github.com/retryproof/retryproof/store/postgres"
)

func TestClient_WorksWithAnySettings(t *testing.T) {
	t.Parallel()
	const mode, isolation = "default_query_exec_mode", "default_transaction_isolation"

	for name, params := range map[string][]string{
		"defaults":        nil,
		"pgbouncer":       {mode, "exec"},
		"serializable":    {isolation, "serializable"},
		"simple protocol": {mode, "simple_protocol", "bytea_output", "escape", "transform_null_equals", "on"},
	} {
		t.Run(name, func(t *testing.T) {
			address := testservice.Postgres(t)
			if name == "pgbouncer" {
				address = testservice.PgBouncer(t)
			}

			eachDriver(t, func(t *testing.T, open openFixture) {
				schema := newSchema(t)
				fx := open(t, withParams(t, address, params...))
				must(t, fx.Exec(t.Context(), "CREATE SCHEMA "+schema))

				if _, native := fx.DB.(*postgres.Store); native {
					txtest.RunClient[pgx.Tx](t, fx, schema+".credits")
				} else {
					txtest.RunClient[*sql.Tx](t, fx, schema+".credits")
				}
			})
		})
	}
}

func TestOpen_RejectsArrayNullsOff(t *testing.T) {
	t.Parallel()
	config := testConfig(t)
	config.URL = withParams(t, testservice.Postgres(t), "array_nulls", "off")

	_, err := postgres.Open(t.Context(), config)
	wantNotDone(t, err, retrytype.CodeInvalid)
}
