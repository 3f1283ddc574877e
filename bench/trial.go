package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/clock"
)

const (
	clients         = 16
	kafkaPartitions = 16
	trialTimeout    = 5 * time.Minute

	// createApplied and insertApplied create and fill the table "applied". Every benchmarked
	// implementation inserts one row into it per request or event, in place of real business logic.
	createApplied = `CREATE TABLE applied (
		id bigint PRIMARY KEY, grp text NOT NULL, seq bigserial, at timestamptz DEFAULT clock_timestamp())`
	insertApplied = "INSERT INTO applied (id, grp) VALUES ($1, $2) ON CONFLICT DO NOTHING"
)

// trial is one measurement of one benchmarked implementation, with its own database and topic. Its
// options hold the URLs of that database and of the brokers, behind delay proxies if latency is
// added.
type trial struct {
	options
	ctx  context.Context
	fail context.CancelCauseFunc
	name string
	pool *pgxpool.Pool

	// direct is the URL of the database without a delay proxy.
	direct string

	running  sync.WaitGroup
	cleanups []func()
}

// runTrial runs one measurement in a new database, which it drops afterwards. If a background task
// failed or the time ran out, it returns that cause in place of the workload's error.
func runTrial(ctx context.Context, o options, run workload) ([]float64, error) {
	debug.FreeOSMemory()
	ctx, cancel := context.WithTimeout(ctx, trialTimeout+4*o.duration)
	defer cancel()

	t := &trial{options: o, name: "bench_" + strings.ToLower(rand.Text()[:12])}
	t.ctx, t.fail = context.WithCancelCause(ctx)
	defer t.close()
	if err := t.open(); err != nil {
		return nil, err
	}

	values, err := run(t)
	return values, cmp.Or(context.Cause(t.ctx), err)
}

// open creates the trial's database and connects to it. With -latency, it first puts a delay proxy
// in front of the database and each broker.
func (t *trial) open() error {
	address, err := url.Parse(t.postgres)
	if err != nil {
		return errors.New("RETRYPROOF_TEST_POSTGRES is not a URL")
	}
	admin, err := pgxpool.New(t.ctx, t.postgres)
	if err != nil {
		return err
	}
	t.cleanup(admin.Close)
	if _, err := admin.Exec(t.ctx, "CREATE DATABASE "+t.name); err != nil {
		return err
	}
	t.cleanup(func() { _, _ = admin.Exec(context.Background(), "DROP DATABASE "+t.name+" WITH (FORCE)") })

	address.Path = "/" + t.name
	t.postgres, t.direct = address.String(), address.String()
	for _, target := range []*string{&t.postgres, &t.nats, &t.kafka} {
		if t.latency > 0 && *target != "" {
			if _, err := t.interpose(target, t.latency); err != nil {
				return err
			}
		}
	}

	config, err := pgxpool.ParseConfig(t.postgres)
	if err != nil {
		return err
	}
	config.MaxConns = clients + 4
	if t.pool, err = pgxpool.NewWithConfig(t.ctx, config); err != nil {
		return err
	}
	t.cleanup(t.pool.Close)
	return t.exec(createApplied)
}

func (t *trial) exec(sql string, args ...any) error {
	_, err := t.pool.Exec(t.ctx, sql, args...)
	return err
}

// background runs f until the trial ends. If f returns earlier, the trial fails.
func (t *trial) background(f func(context.Context) error) {
	t.running.Go(func() { t.fail(f(t.ctx)) })
}

// repeat calls step in a loop in the background, until it fails or this benchmark run ends.
func (t *trial) repeat(step func() error) {
	t.background(func(ctx context.Context) (err error) {
		for err == nil && ctx.Err() == nil {
			err = step()
		}
		return err
	})
}

func (t *trial) cleanup(f func()) { t.cleanups = append(t.cleanups, f) }

// tempDir returns a directory that is removed when the trial ends.
func (t *trial) tempDir() (string, error) {
	dir, err := os.MkdirTemp("", t.name)
	t.cleanup(func() { _ = os.RemoveAll(dir) })
	return dir, err
}

// close stops the trial's background tasks, waits for them, and runs the cleanups in reverse order.
func (t *trial) close() {
	t.fail(nil)
	t.running.Wait()
	for _, f := range slices.Backward(t.cleanups) {
		f()
	}
}

func (t *trial) sleep(d time.Duration) error { return clock.System().Sleep(t.ctx, d) }

// awaitApplied waits until the table "applied", which gets one row per handled request or event,
// has want rows. It fails if there are more.
func (t *trial) awaitApplied(want int64) error {
	for {
		if err := t.sleep(100 * time.Millisecond); err != nil {
			return err
		}

		var got int64
		if err := t.pool.QueryRow(t.ctx, "SELECT count(*) FROM applied").Scan(&got); err != nil || got == want {
			return err
		}
		if got > want {
			return fmt.Errorf("the workload inserted %d rows, want only %d", got, want)
		}
	}
}
