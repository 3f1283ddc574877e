//go:build integration

package postgres_test

import (
	"database/sql"
	"strconv"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/store/internal/txtest"
	"github.com/retryproof/retryproof/store/postgres"
)

const lockOrders = "ALTER TABLE orders ADD note text"

func TestLocks_DoNotHoldUpOtherWorkWithPgx(t *testing.T) {
	t.Parallel()
	txtest.RunLocks[pgx.Tx](t, func(t *testing.T, poolSize int) (txtest.Fixture, string) {
		address := withParams(t, application(t), "pool_max_conns", strconv.Itoa(poolSize))
		config := testConfig(t)
		return fixtureOf(newStore(t, address, config)), config.Schema + ".operations"
	}, lockOrders)
}

func TestLocks_DoNotHoldUpOtherWorkWithSQL(t *testing.T) {
	t.Parallel()
	txtest.RunLocks[*sql.Tx](t, func(t *testing.T, poolSize int) (txtest.Fixture, string) {
		handle, config := newHandle(t, application(t)), testConfig(t)
		handle.SetMaxOpenConns(poolSize)

		s, err := postgres.NewSQL(t.Context(), handle, config)
		must(t, err)
		t.Cleanup(func() { _ = s.Close() })
		return txtest.FromSQL(s, s.Pool()), config.Schema + ".operations"
	}, lockOrders)
}
