package postgres_test

import (
	"context"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/store/postgres"
)

// The URL lists a host that has lost power, and then an overloaded primary that fails every attempt
// with less than five seconds to spare.
func TestStore_ConnectsToSlowPrimaryBehindDeadHost(t *testing.T) {
	t.Parallel()
	const deadHost = "127.0.0.1:1"
	address := testservice.Postgres(t)
	primary := hostOf(t, address)

	config, err := pgxpool.ParseConfig(strings.Replace(address, primary, deadHost+","+primary, 1))
	must(t, err)

	var silent atomic.Bool
	config.ConnConfig.DialFunc = func(ctx context.Context, network, to string) (net.Conn, error) {
		if to == deadHost && silent.Load() {
			<-ctx.Done()
		}
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < 5*time.Second {
			return nil, os.ErrDeadlineExceeded
		}
		return new(net.Dialer).DialContext(ctx, network, to)
	}

	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	must(t, err)
	defer pool.Close()
	must(t, pool.Ping(t.Context())) // The application's pool keeps this connection.

	silent.Store(true)
	s, err := postgres.New(t.Context(), pool, postgres.Config{Schema: newSchema(t), Tables: testTables, Migrate: true})
	must(t, err)
	defer func() { _ = s.Close() }()

	mustClaim(t, s, "k", "a")
}
