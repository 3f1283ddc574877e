// Package sweep pings the idle connections of a pool and removes those that no longer respond.
//
// Connections usually fail together, for example when a NAT gateway loses its state. Without such a
// sweep, each of them would make another call wait for its deadline.
package sweep

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// Interval is the minimum time between two checks of a pool's idle connections.
const Interval = time.Second

// MaxIdle is how long a store keeps a connection that it has opened and does not need. Otherwise each
// replica would keep all those of its busiest moment, such as its start.
const MaxIdle = 10 * time.Second

// Trigger holds at most one pending request for background work.
type Trigger chan struct{}

// NewTrigger returns a Trigger without a pending request.
func NewTrigger() Trigger { return make(Trigger, 1) }

// Request signals [Trigger.Serve] to run its function, unless a request is already pending. It does
// not block.
func (t Trigger) Request() {
	select {
	case t <- struct{}{}:
	default:
	}
}

// Serve calls f whenever [Trigger.Request] has been called, waiting at least pause between calls,
// until ctx is canceled.
func (t Trigger) Serve(ctx context.Context, pause time.Duration, f func()) {
	for clock.System().Sleep(ctx, pause) == nil {
		select {
		case <-t:
			f()
		case <-ctx.Done():
		}
	}
}

// Idle runs ping on all idle connections concurrently, and closes those on which it does not
// succeed before ctx ends.
func Idle(ctx context.Context, handle *sql.DB, ping string) {
	var acquired, pings sync.WaitGroup
	idle := handle.Stats().Idle
	acquired.Add(idle)

	for range idle {
		pings.Go(func() {
			conn, err := handle.Conn(ctx)
			acquired.Done()
			if err != nil {
				return
			}

			if _, err := conn.ExecContext(ctx, ping); err != nil {
				Discard(conn)
			}
			// Hold the connection until every goroutine has acquired one. If it returned to the pool
			// earlier, another goroutine could ping it again and leave a different connection untested.
			acquired.Wait()
			_ = conn.Close()
		})
	}
	pings.Wait()
}

// Discard closes conn instead of returning it to its pool.
func Discard(conn *sql.Conn) { _ = conn.Raw(func(any) error { return driver.ErrBadConn }) }
