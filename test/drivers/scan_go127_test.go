//go:build integration && go1.27

package drivers

import (
	"context"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store/postgres"
)

func TestPool_DoesNotUseRegisteredTypes(t *testing.T) {
	t.Parallel()
	config := installPostgres(t, postgres.Config{})
	composite, enum := config.Schema+".price", config.Schema+".currency"
	runStatement(t, testservice.Postgres(t),
		"CREATE TYPE "+composite+" AS (cents bigint); CREATE TYPE "+enum+" AS ENUM ('EUR')")

	parsed, err := pgx.ParseConfig(config.URL)
	must(t, err)
	handle := stdlib.OpenDB(*parsed, stdlib.OptionAfterConnect(func(ctx context.Context, conn *pgx.Conn) error {
		types, err := conn.LoadTypes(ctx, []string{composite, enum, enum + "[]"})
		conn.TypeMap().RegisterTypes(types)
		return err
	}))
	t.Cleanup(func() { _ = handle.Close() })
	pool := newSQLStore(t, handle, config).Pool()

	value := "ROW(5)::" + composite
	must(t, handle.QueryRowContext(t.Context(), "SELECT "+value).Scan(new(price)))
	if err := pool.QueryRowContext(t.Context(), "SELECT "+value).Scan(new(price)); err == nil {
		t.Error("a composite was scanned without its type")
	}

	// These are the remedies that the guide gives.
	var got price
	var currencies []string
	query := "SELECT to_jsonb(" + value + "), '{EUR}'::" + enum + "[]::text[]"
	must(t, pool.QueryRowContext(t.Context(), query).Scan(&got, &currencies))
	if got.Cents != 5 || !slices.Equal(currencies, []string{"EUR"}) {
		t.Errorf("got %+v and %q, want 5 cents and EUR", got, currencies)
	}
}
