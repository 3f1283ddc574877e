package main

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/store/sqlite"
)

// e2e measures the payment service as a black box, from HTTP request to notification.
type e2e struct {
	merchants   int
	pushLatency time.Duration
	clients     int           // defaults to e2eClients
	roundTrip   time.Duration // added to each database round trip of the service
}

var e2eUnits = []string{
	"payments/s",
	"CPU per payment ÷ CPU per one-row commit",
	"ms of CPU per payment",
	"ms until notified, p50",
	"ms until notified, p99",
	"responses with 429 or 503",
	"% of the cores in use, with the load generator",
	"row writes per payment",
	"permanent bytes per payment",
}

// e2eStore is a database for the end-to-end benchmark.
type e2eStore struct {
	url       string
	servers   []int         // processes whose CPU time counts besides the service's
	commitCPU time.Duration // the baseline: the cost of a transaction that inserts one row
}

// onPostgres runs the end-to-end benchmark on PostgreSQL. It first measures the CPU time of a
// one-row commit, as the baseline for the cost of a payment.
func (e e2e) onPostgres(t *trial) ([]float64, error) {
	postmaster, err := t.postmaster()
	if err != nil {
		return nil, err
	}

	// Bypass the delay proxy. It runs in this process, so its CPU time would count towards the
	// baseline.
	config, err := pgxpool.ParseConfig(t.direct)
	if err != nil {
		return nil, err
	}
	config.MaxConns = e2eClients
	pool, err := pgxpool.NewWithConfig(t.ctx, config)
	if err != nil {
		return nil, err
	}

	store := e2eStore{url: t.postgres, servers: []int{postmaster}}
	err = store.measureCommit(t, "bigint GENERATED ALWAYS AS IDENTITY", func(sql string, args ...any) error {
		_, err := pool.Exec(t.ctx, sql, args...)
		return err
	})
	pool.Close()
	if err != nil {
		return nil, err
	}
	if e.roundTrip > 0 {
		if _, err := t.interpose(&store.url, e.roundTrip); err != nil {
			return nil, err
		}
	}
	return e.run(t, store)
}

// selectCost returns the number of rows that the service has written, and the size of the tables and
// indexes whose rows never expire. As an exception, the size includes the operation records of
// notifications, although those expire.
const selectCost = `SELECT sum(n_tup_ins + n_tup_upd + n_tup_del),
	sum(pg_total_relation_size(relid)) FILTER (WHERE relname !~ '^(inbox|outbox|hop_|ledger_ch|stream_ids)')
	FROM pg_stat_user_tables WHERE schemaname = 'retryproof'`

// onSQLite runs the end-to-end benchmark on SQLite. It first measures the CPU time of a one-row
// commit in a separate file, as the baseline for the cost of a payment.
func (e e2e) onSQLite(t *trial) ([]float64, error) {
	dir, err := t.tempDir()
	if err != nil {
		return nil, err
	}
	db, err := sql.Open("sqlite", sqlite.Config{Path: filepath.Join(dir, "baseline.db")}.DSN())
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1) // SQLite has one writer, so more would only sleep on the lock

	store := e2eStore{url: "sqlite:" + filepath.Join(dir, "payments.db")}
	err = store.measureCommit(t, "INTEGER", func(sql string, args ...any) error {
		_, err := db.ExecContext(t.ctx, sql, args...)
		return err
	})
	if err := errors.Join(err, db.Close()); err != nil {
		return nil, err
	}
	return e.run(t, store)
}

// measureCommit sets s.commitCPU to the CPU time that this process and the database spend on a
// transaction that inserts one row. idType is the database's type for a generated key.
func (s *e2eStore) measureCommit(t *trial, idType string, exec func(sql string, args ...any) error) error {
	if err := exec("CREATE TABLE baseline (id " + idType + " PRIMARY KEY, v text NOT NULL)"); err != nil {
		return err
	}

	processes := append([]int{os.Getpid()}, s.servers...)
	for _, d := range []time.Duration{time.Second, 3 * time.Second} { // the first pass is a warm-up
		before := cpuTime(processes...)
		commits, err := hammer(e2eClients, d, func() error { return exec("INSERT INTO baseline (v) VALUES ($1)", "x") })
		if err != nil {
			return err
		}
		s.commitCPU = (cpuTime(processes...) - before) / time.Duration(commits)
	}
	return nil
}

// run sends payments for -duration and returns the metrics of e2eUnits. The measured time includes
// the wait for the last notifications.
func (e e2e) run(t *trial, store e2eStore) ([]float64, error) {
	load := newTraffic(e, t.rate)
	t.cleanup(load.providers.Close)
	s, err := load.startService(t, store.url)
	if err != nil {
		return nil, err
	}

	load.service = s.url
	if _, err := load.run(t.ctx, 1, 0); err != nil { // one payment as a warm-up
		return nil, err
	}

	var writesBefore, writesAfter, bytesBefore, bytesAfter float64
	onPostgres := store.servers != nil // SQLite has no such figures
	if onPostgres {
		if err := t.pool.QueryRow(t.ctx, selectCost).Scan(&writesBefore, &bytesBefore); err != nil {
			return nil, err
		}
	}

	t.running.Go(func() { load.logProgress(t.ctx, t.duration, s.pid) })
	// used is the CPU time of the service and its database. busy adds the load generator's: the
	// service is a child of this process, and cpuTime includes children.
	processes := append([]int{s.pid}, store.servers...)
	everything := append([]int{os.Getpid()}, store.servers...)
	used, busy, began := cpuTime(processes...), cpuTime(everything...), time.Now()
	latencies, err := load.run(t.ctx, cmp.Or(e.clients, e2eClients), t.duration)
	elapsed, used, busy := time.Since(began), cpuTime(processes...)-used, cpuTime(everything...)-busy
	if err != nil {
		return nil, err
	}

	if onPostgres {
		// Wait for the daily totals to catch up, and for idle connections to report their statistics.
		sleepErr := t.sleep(14 * time.Second)
		vacuumErr := t.exec("VACUUM FULL")
		costErr := t.pool.QueryRow(t.ctx, selectCost).Scan(&writesAfter, &bytesAfter)
		if err := cmp.Or(sleepErr, vacuumErr, costErr); err != nil {
			return nil, err
		}
	}

	slices.Sort(latencies)
	n := len(latencies)
	paymentCPU := used.Seconds() / float64(n)
	return []float64{
		float64(n) / elapsed.Seconds(),
		paymentCPU / store.commitCPU.Seconds(),
		1000 * paymentCPU,
		1000 * latencies[n/2].Seconds(),
		1000 * latencies[n*99/100].Seconds(),
		float64(load.rejected.Load()),
		100 * busy.Seconds() / elapsed.Seconds() / float64(runtime.NumCPU()),
		(writesAfter - writesBefore) / float64(n),
		(bytesAfter - bytesBefore) / float64(n),
	}, nil
}

// startService starts a payment service that calls the stub card processor and push provider. The
// service uses its embedded NATS server, so that its CPU time includes the broker. With -latency, it
// uses the external NATS server instead, behind the delay proxy.
func (t *traffic) startService(in *trial, store string) (service, error) {
	dir, err := in.tempDir()
	if err != nil {
		return service{}, err
	}
	buyers := map[string]string{}
	for i := range e2eBuyers {
		buyers[t.token(i)] = fmt.Sprint("u", i)
	}
	data, _ := json.Marshal(buyers) // strings always encode
	tokens := filepath.Join(dir, "tokens.json")
	if err := os.WriteFile(tokens, data, 0o600); err != nil {
		return service{}, err
	}

	env := []string{"STRIPE_API_KEY=sk_test_bench", "STRIPE_WEBHOOK_SECRET=" + t.secret}
	if in.latency > 0 {
		env = append(env, "RETRYPROOF_QUEUE="+in.nats)
	}
	return in.startService(env, "--store", store, "--tokens", tokens, "--psp", t.providers.URL, "--push", t.providers.URL)
}

// logProgress shows after each quarter of a run whether the backlog or the memory keeps growing.
func (t *traffic) logProgress(ctx context.Context, duration time.Duration, pid int) {
	for quarter := 1; quarter <= 4 && sleep(ctx, duration/4) == nil; quarter++ {
		fmt.Fprintf(os.Stderr, "  %d/4: %d payments await their notification, and serve uses %d MB\n",
			quarter, t.backlog(), residentMB(pid))
	}
}
