package postgres

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/store"
)

// defaultTxTimeout limits a transaction whose context has no deadline. Transactions that
// retryproof.Client starts always have a deadline.
const defaultTxTimeout = time.Minute

// defaultTimeout applies timeout to a context that has no deadline.
func defaultTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, timeout)
}

// idleMargin is added to idle_in_transaction_session_timeout to make it longer than any wait for a
// lock. If a frozen process has several transactions queued for one row lock, the waiting ones then
// time out before the lock holder does. Otherwise each would get the lock in turn and hold it for
// another full timeout.
const idleMargin = time.Second

// serverTimeouts returns the statement_timeout and idle_in_transaction_session_timeout with which
// the server enforces the deadline of ctx. Stricter settings of the application are kept.
func (d *database) serverTimeouts(ctx context.Context) (statement, idle string) {
	// Transact always sets a deadline.
	deadline, _ := ctx.Deadline()
	const longest = 24 * 24 * time.Hour // The settings are 32-bit numbers of milliseconds.
	remaining := min(max(time.Until(deadline), 0), longest).Truncate(time.Second) + time.Second

	stricter := func(limit time.Duration, configured int64) string {
		if configured > 0 {
			limit = min(limit, time.Duration(configured)*time.Millisecond)
		}
		return strconv.FormatInt(limit.Milliseconds(), 10)
	}
	return stricter(remaining, d.settings.statementTimeout), stricter(remaining+idleMargin, d.settings.idleTimeout)
}

// enterColumns is the part of a SELECT list that sets up a new transaction: it sets the statement
// and idle timeouts, and tries to take the advisory lock $3 unless that is NULL. All three are
// scoped to the transaction, so they work through a pooler and leave the application's connection
// unchanged.
const enterColumns = `,
	set_config('statement_timeout', $1, true),
	set_config('idle_in_transaction_session_timeout', $2, true),
	coalesce(pg_try_advisory_xact_lock($3::bigint), true)`

// enterArgs returns the arguments for primary.enter, the query that sets up a transaction: the
// statement timeout, the idle timeout, and the ID of the advisory lock or nil.
func (d *database) enterArgs(ctx context.Context, lock string) []any {
	statement, idle := d.serverTimeouts(ctx)
	if lock == "" {
		return []any{statement, idle, nil}
	}
	return []any{statement, idle, d.lockID(lock)}
}

// lockID hashes a lock name to a PostgreSQL advisory lock ID. A collision only makes an unrelated
// transaction fail with CodeInProgress.
func (d *database) lockID(name string) int64 {
	sum := sha256.Sum256([]byte(d.config.Schema + ":" + name))
	return int64(binary.BigEndian.Uint64(sum[:]))
}

// beginScript returns SQL that checks that the server is the primary, begins a transaction without
// an advisory lock and sets its timeouts, all in one round trip. It runs no query inside that
// transaction, so no snapshot is taken and the application may still use SET TRANSACTION.
func (d *database) beginScript(ctx context.Context, isolation store.Isolation) string {
	statement, idle := d.serverTimeouts(ctx)
	return "BEGIN; " + d.primary.Load().check + "; COMMIT; " +
		strings.Join(d.beginStatements(isolation), "; ") +
		"; SET LOCAL statement_timeout = " + statement +
		"; SET LOCAL idle_in_transaction_session_timeout = " + idle
}

// beginStatements returns the statements that begin a transaction at the given isolation level, and
// that make its commit durable if the connection has synchronous_commit off.
func (d *database) beginStatements(isolation store.Isolation) []string {
	begin := "BEGIN"
	switch {
	case isolation >= store.Serializable:
		begin = "BEGIN ISOLATION LEVEL SERIALIZABLE"
	case isolation == store.RepeatableRead:
		begin = "BEGIN ISOLATION LEVEL REPEATABLE READ"
	}

	if d.settings.asyncCommit {
		return []string{begin, durableCommit}
	}
	return []string{begin}
}
