//go:build integration

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"database/sql"
	"flag"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store/postgres"
)

var (
	benchRecords   = flag.Int("records", 50_000, "distinct records in each measurement")
	benchCustomers = flag.Int("customers", 1_000, "customers who share the fifth of the records that the largest does not send")
)

// BenchmarkDesigns measures the CPU time of this process and of PostgreSQL for each record, from the
// request until the record is counted. Nothing else may use that server.
func BenchmarkDesigns(b *testing.B) {
	slog.SetLogLoggerLevel(slog.LevelError)
	for _, d := range []struct {
		name  string
		build design
	}{
		{"example", inTheRequest},
		{"event-per-batch", eventPerBatch},
		{"event-per-record", eventPerRecord},
		{"stream-job", streamJob},
	} {
		b.Run(d.name, func(b *testing.B) { compare(b, handWritten, d.build, *benchRecords) })
	}
	b.Run("tenfold", func(b *testing.B) { compare(b, inTheRequest, inTheRequest, 10**benchRecords) })
}

// compare measures base and then build in each iteration, because a machine's speed drifts. It reports medians.
func compare(b *testing.B, base, build design, records int) {
	var costs, ratios []float64
	for b.Loop() {
		baseTook, took := measure(b, base, *benchRecords), measure(b, build, records)
		costs = append(costs, float64(took.Microseconds())/float64(records))
		ratios = append(ratios, float64(took)/float64(baseTook))
	}

	slices.Sort(costs)
	slices.Sort(ratios)
	b.Logf("ratios: %.2f", ratios)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(costs[len(costs)/2], "cpu-µs/record")
	b.ReportMetric(ratios[len(ratios)/2], "x-base")
}

// scoped runs its cleanups early, so that one measurement's database is gone before the next begins.
type scoped struct {
	testing.TB
	cleanups []func()
}

func (s *scoped) Cleanup(f func()) { s.cleanups = append(s.cleanups, f) }

func (s *scoped) close() {
	for _, f := range slices.Backward(s.cleanups) {
		f()
	}
}

// A design returns its handler for POST /usage, and a function that returns the cents counted so far.
type design func(*trial) (http.HandlerFunc, func() int64)

// trial is one measurement, on a new database.
type trial struct {
	*books
	address string
	zones   map[string]*time.Location // by customer
	client  *retryproof.Client[*sql.Tx]
}

func measure(parent testing.TB, build design, records int) time.Duration {
	b := &scoped{TB: parent}
	defer b.close()
	t := newTrial(b)
	handler, counted := build(t)
	server := httptest.NewServer(handler)
	defer server.Close()

	ctx, stop := context.WithTimeout(b.Context(), 10*time.Minute)
	var background sync.WaitGroup
	defer background.Wait()
	defer stop()
	if t.client != nil {
		background.Go(func() {
			if err := t.client.Run(ctx); err != nil {
				b.Error(err)
			}
		})
	}

	send := func(bodies [][]byte, cents int64) {
		want := counted() + cents
		var gateways errgroup.Group
		gateways.SetLimit(4)
		for _, body := range bodies {
			gateways.Go(func() error { return postBody(server, body) })
		}
		must(b, gateways.Wait())

		for got := counted(); got != want; got = counted() {
			if got > want {
				b.Fatalf("counted %d cents, want %d", got, want)
			}
			must(b, clock.System().Sleep(ctx, 250*time.Millisecond))
		}
	}

	send(workload(4_000)) // opens the connections, and prepares their statements
	bodies, cents := workload(records)
	postmaster := t.postmaster()
	runtime.GC()

	before := cpuTime(postmaster)
	send(bodies, cents)
	return cpuTime(postmaster) - before
}

// newTrial adds customers whose balances and caps are so high that no top-up or warning is due.
func newTrial(b testing.TB) *trial {
	t := &trial{address: testservice.FreshPostgres(b), zones: map[string]*time.Location{}}
	db, _ := openWithSchema(b, t.address)
	t.books = &books{t: b, db: db.Pool()}

	names := []string{"America/New_York", "Europe/Berlin", "Asia/Kolkata"}
	t.exec(`INSERT INTO customers (id, zone, daily_cap, paid, open_month)
		SELECT 'customer-' || n, ($2::text[])[n % 3 + 1], 1e15, 1e15, '2000-01' FROM generate_series(0, $1::int) AS n`,
		*benchCustomers, names)
	for n := range *benchCustomers + 1 {
		zone, err := time.LoadLocation(names[n%3])
		must(b, err)
		t.zones[fmt.Sprint("customer-", n)] = zone
	}
	return t
}

// newService returns the example's service, on a store with all of the library's tables.
func (t *trial) newService(config postgres.Config) *service {
	config.Migrate = true
	pool, err := sql.Open("pgx", t.address)
	must(t.t, err)
	pool.SetMaxOpenConns(16)
	pool.SetMaxIdleConns(16)
	db, err := postgres.NewSQL(t.t.Context(), pool, config)
	must(t.t, err)
	t.t.Cleanup(func() { _ = db.Close() })

	s, err := newReplica(db, retryproof.Config{Clock: clock.System()}, "")
	must(t.t, err)
	t.client = s.client
	return s
}

func (t *trial) countedCents() int64 {
	return t.sums(`SELECT '', coalesce(sum(cents), 0) FROM daily_totals`)[""]
}

// workload returns batches of 500 records with random IDs, and their price. Four of five records are
// one customer's, and every tenth batch is sent twice.
func workload(records int) (bodies [][]byte, cents int64) {
	now := time.Now().UTC()
	for i := range records / maxRecords {
		var body bytes.Buffer
		separator := "["
		for j := range maxRecords {
			n, customer := i*maxRecords+j, 0
			if n%5 == 0 {
				customer = 1 + n/5%*benchCustomers
			}
			at := now.Add(time.Duration(n-records) * time.Millisecond).Format(time.RFC3339Nano)
			fmt.Fprintf(&body, `%s{"customer":"customer-%d","id":%q,"units":1,"at":%q}`, separator, customer, rand.Text(), at)
			separator = ","
			cents += price(record{Units: 1})
		}
		body.WriteString("]")

		bodies = append(bodies, body.Bytes())
		if i%10 == 0 {
			bodies = append(bodies, body.Bytes())
		}
	}
	return bodies, cents
}

func postBody(server *httptest.Server, body []byte) error {
	response, err := server.Client().Post(server.URL, "application/json", bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusNoContent {
		return fmt.Errorf("got %s, want 204", response.Status)
	}
	return nil
}

// postmaster returns the process ID of PostgreSQL's main process, which must run on this machine.
func (t *trial) postmaster() string {
	var backend string
	must(t.t, t.db.QueryRowContext(t.t.Context(), `SELECT pg_backend_pid()`).Scan(&backend))
	stat := readStat(backend)
	if stat == nil {
		t.t.Fatal("measuring CPU time needs a local PostgreSQL server")
	}
	return stat[statParent]
}

// Fields of /proc/PID/stat, counted from the one after the command's name.
const (
	statParent = 1
	statTimes  = 11 // user and system time, and the same of children that have exited, in 10 ms
)

func readStat(pid string) []string {
	text, err := os.ReadFile("/proc/" + pid + "/stat")
	if err != nil {
		return nil // the process has exited
	}
	return strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
}

// cpuTime returns the CPU time of this process, and of PostgreSQL's processes.
func cpuTime(postmaster string) (total time.Duration) {
	all, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range all {
		pid := filepath.Base(dir)
		stat := readStat(pid)
		if len(stat) == 0 || (pid != strconv.Itoa(os.Getpid()) && pid != postmaster && stat[statParent] != postmaster) {
			continue
		}
		for _, field := range stat[statTimes : statTimes+4] {
			ticks, _ := strconv.Atoi(field)
			total += time.Duration(ticks) * 10 * time.Millisecond
		}
	}
	return total
}
