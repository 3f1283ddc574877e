//go:build integration

package mysql_test

import (
	"database/sql"
	"testing"

	"github.com/retryproof/retryproof/store/internal/txtest"
	"github.com/retryproof/retryproof/store/mysql"
)

func TestLocks_DoNotHoldUpOtherWork(t *testing.T) {
	t.Parallel()
	// A schema change cannot stay uncommitted on MySQL. Inserts block the hooks in the same way.
	const lockOrders = "INSERT INTO orders VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9)"

	txtest.RunLocks[*sql.Tx](t, func(t *testing.T, poolSize int) (txtest.Fixture, string) {
		handle := connect(t, newDSN(t))
		handle.SetMaxOpenConns(poolSize)
		s := newStore(t, handle, mysql.Config{})
		return txtest.FromSQL(s, s.Pool()), "retryproof_operations"
	}, lockOrders)
}
