//go:build integration

package engines

import (
	"context"
	"crypto/rand"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store/postgres"
)

// queryCounter counts the statements of a pool, and of the store's private connections.
type queryCounter struct{ atomic.Int64 }

func (c *queryCounter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	c.Add(1)
	return ctx
}

func (c *queryCounter) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) { c.Add(1) }

func (*queryCounter) TraceBatchStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	return ctx
}
func (*queryCounter) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}
func (*queryCounter) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData) {}

func (c *queryCounter) perSecond(t *testing.T, window time.Duration) float64 {
	before, began := c.Load(), time.Now()
	eventually(t, "the end of the window", func() bool { return time.Since(began) >= window })
	return float64(c.Load()-before) / time.Since(began).Seconds()
}

// replica is a process with a pool of four connections.
type replica struct {
	*retryproof.Client[pgx.Tx]
	pool    *pgxpool.Pool
	echo    *retryproof.Runner[pgx.Tx, int, int, int]
	queries queryCounter
}

func newReplica(t *testing.T, database string) *replica {
	r := new(replica)
	config, err := pgxpool.ParseConfig(database)
	must(t, err)
	config.MaxConns, config.ConnConfig.Tracer = 4, &r.queries
	r.pool, err = pgxpool.NewWithConfig(t.Context(), config)
	must(t, err)
	t.Cleanup(r.pool.Close)

	db, err := postgres.New(t.Context(), r.pool, postgres.Config{Migrate: true})
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	r.Client, err = retryproof.New(db, retryproof.Config{Service: "shop"})
	must(t, err)
	r.echo, err = retryproof.Define(r.Client, "echo", retryproof.Operation[pgx.Tx, int, int, int]{
		Repeat: retryproof.Within(time.Hour),
		Call:   func(_ context.Context, _ string, n int) (int, error) { return n, nil },
	})
	must(t, err)
	return r
}

// timeRequests makes one request after another, and returns their median and 99th percentile.
func (r *replica) timeRequests(t *testing.T, window time.Duration) [2]time.Duration {
	var times []time.Duration
	for end := time.Now().Add(window); len(times) == 0 || time.Now().Before(end); {
		began := time.Now()
		scope := retryproof.Scope{Endpoint: "order", Key: retryproof.Key(rand.Text())}
		_, err := retryproof.Once(t.Context(), r.Client, scope, 0, func(context.Context, pgx.Tx) (int, error) { return 0, nil })
		must(t, err)
		times = append(times, time.Since(began))
	}
	slices.Sort(times)
	return [2]time.Duration{times[len(times)/2], times[len(times)*99/100]}
}

func TestEnsure_WaitingCallsLeaveRoomForRequests(t *testing.T) {
	const waiters = 1000
	window := 16 * time.Second
	if !*full { // at full size, the drills would distort the latencies
		t.Parallel()
		window = 2 * time.Second
	}

	database := testservice.FreshPostgres(t)
	web := newReplica(t, database)
	alone := web.timeRequests(t, window)
	idle := web.queries.perSecond(t, window)

	var calls, run sync.WaitGroup
	t.Cleanup(calls.Wait)
	for i := range waiters {
		calls.Go(func() {
			got, err := web.echo.Ensure(t.Context(), retryproof.Scope{Key: retryproof.Key(rand.Text())}, i)
			if got != i || err != nil {
				t.Errorf("got %d, %v; want %d", got, err, i)
			}
		})

		// Wait for every hundredth start, so that a busy machine cannot make the last ones time out.
		if started := i + 1; started%100 == 0 {
			eventually(t, "the starts", func() bool {
				var n int
				must(t, web.pool.QueryRow(t.Context(), "SELECT count(*) FROM retryproof.operations WHERE endpoint = 'echo'").Scan(&n))
				return n == started || t.Failed()
			})
		}
	}

	beside := web.timeRequests(t, window)
	waiting := web.queries.perSecond(t, window)
	t.Logf("queries per second: %.1f when idle, %.1f with %d waiting calls", idle, waiting, waiters)
	t.Logf("median and 99th percentile of Once: %v alone, %v beside them", alone, beside)
	if waiting == 0 || waiting > waiters/5 {
		t.Errorf("got %.1f queries per second, want a few batches", waiting)
	}

	worker := newReplica(t, database)
	t.Cleanup(run.Wait)
	run.Go(func() { _ = worker.Run(t.Context()) })
	calls.Wait()
}
