package client

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/budget"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
)

// unlimitedPoolBudget is the default of Config.BackgroundConnections for a pool without a limit.
const unlimitedPoolBudget = 16

// newBudget returns the connections that the client's background work may use, or nil if its
// transactions take none from a pool.
func (c *Client) newBudget() *budget.Budget {
	db, pooled := core.As[store.Pooled](c.db)
	// If the client's transaction type is *store.Tx (store.Portable), its functions perform no I/O.
	portable := c.transactor.Accepts((*store.Tx)(nil))
	if !pooled || portable {
		return nil
	}

	pool, size := db.ConnectionPool()
	b := &budget.Budget{Pool: pool, Limit: c.config.BackgroundConnections, Clock: c.config.Clock}
	b.Size = func() int { // database/sql can resize its pool at any time
		_, size := db.ConnectionPool()
		return size
	}
	switch {
	case b.Limit > 0: // set by the application
	case size == 0: // the pool has no limit
		b.Limit = unlimitedPoolBudget * max(1, len(core.Shards[store.DB](c.db)))
	case size == 1:
		b.Limit = 1
		c.config.Logger.Warn("the database pool has one connection, so requests will wait for background work; allow at least four")
	default:
		b.Limit = size / 2
	}
	return b
}

// taskKey holds the name of the application's [Task] that a context belongs to.
type taskKey struct{}

// acquireForTask waits for one of the connections that background work may use, if ctx is that of
// an application's task and is not in a transaction yet. Otherwise it returns immediately.
func (c *Client) acquireForTask(ctx context.Context) (release func(), _ error) {
	name, inTask := ctx.Value(taskKey{}).(string)
	if !inTask || core.InTransaction(ctx) {
		return func() {}, nil
	}
	return c.budget.Acquire(ctx, "task "+name, time.Minute)
}

// awaitConnection waits until the pool has room for another transaction.
func (c *Client) awaitConnection(ctx context.Context) (release func(), _ error) {
	if c.budget == nil {
		return func() {}, nil
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()
	return c.budget.Begin(ctx)
}
