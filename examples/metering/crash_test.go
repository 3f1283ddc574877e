//go:build integration && unix

package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// Two processes count usage while they are killed and PostgreSQL crashes. Each fault waits for
// progress and not for a time, and the checks hold whichever requests it has hit.
func TestMetering_ReconcilesAfterKillsAndADatabaseCrash(t *testing.T) {
	t.Parallel()
	c := newCluster(t)

	for _, round := range []struct {
		at       string // in UTC; a minute passes in the middle of the round
		fault    func()
		invoices int // at the round's end
	}{
		{"2026-10-25 22:30", func() { c.restart(0) }, 0},    // the 25th hour of that day in Berlin
		{"2026-10-31 23:59", c.crashDatabase, 2},            // October closes in Berlin
		{"2026-11-01 04:59", func() { c.restart(0, 1) }, 3}, // and in New York
		{"2026-11-02 04:30", func() { c.restart(1) }, 3},    // the 25th hour of November 1 there
	} {
		c.advanceTo(utc(round.at))
		c.sendUsage(round.fault)
		c.await(`SELECT id, 1 FROM customers WHERE topping_up`) // or the next round would outlast its key
		c.await(fmt.Sprint(`SELECT 'missing', 1 FROM invoices HAVING count(*) < `, round.invoices))
	}
	c.advanceTo(utc("2026-12-02 00:00"))
	c.await(`SELECT id, 1 FROM customers WHERE open_month <> '2026-12'`)

	c.reconcile(c.cards)
	c.want(`SELECT customer, 1 FROM invoices`, sums{"acme": 2, "bolt": 2, "poor": 2})
	c.want(`SELECT invoice, 1 FROM records WHERE invoice > '2026-11'`, sums{})
	if cents, _ := c.cards.charged("acme"); cents == 0 {
		t.Error("no top-up has succeeded")
	}
	if _, declines := c.cards.charged("poor"); declines < 1 || declines > 3 {
		t.Errorf("got %d declines, want at most one on each of three days", declines)
	}
	if late := c.sums(`SELECT day, 1 FROM daily_totals WHERE invoice > substr(day, 1, 7)`); len(late) == 0 {
		t.Error("no record has arrived after its month's close")
	}
}

// cluster is a private PostgreSQL, two processes of the service, their provider and their gateway.
type cluster struct {
	*books
	ctx         context.Context
	clock       *shiftedClock
	cards       *fakeProvider
	postgres    *postgresServer
	environment []string
	sockets     [2]*os.File // they outlive the processes, so no other program can take their ports
	urls        [2]string
	lastID      atomic.Int64

	mu        sync.Mutex
	processes [2]*exec.Cmd
}

func newCluster(t *testing.T) *cluster {
	primary, standby := testservice.PostgresPair(t)
	c := &cluster{clock: newShiftedClock(), postgres: adoptServer(t, primary)}
	must(t, adoptServer(t, standby).control("stop"))
	c.clock.advanceTo(utc("2026-10-20 12:00"))

	var cancel context.CancelFunc
	c.ctx, cancel = context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)

	address := testservice.AsRole(t, primary, testservice.OwnerRole)
	db, _ := openWithSchema(t, address)
	pool, err := sql.Open("pgx", address)
	must(t, err)
	t.Cleanup(func() { _ = pool.Close() })
	pool.SetMaxIdleConns(0) // the crash would break them
	c.books = &books{t: t, db: pool}

	s, err := newReplica(db, retryproof.Config{Clock: c.clock}, "")
	must(t, err)
	addCustomers(t, s)

	// The provider loses every first reply. After its first charge, both processes die too.
	killBoth := sync.OnceFunc(func() { c.restart(0, 1) })
	c.cards = newFakeProvider(c.clock.Now)
	c.cards.losesReply = func(in topUp) bool {
		if in.Customer == "acme" {
			killBoth()
		}
		return true
	}
	cards := httptest.NewServer(c.cards)
	t.Cleanup(cards.Close)

	c.environment = append(os.Environ(), "METERING_DB="+address, "METERING_PROVIDER="+cards.URL)
	for i := range c.sockets {
		listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		must(t, err)
		c.urls[i] = "http://" + listener.Addr().String()
		c.sockets[i], err = listener.File()
		must(t, errors.Join(err, listener.Close()))
		t.Cleanup(func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.kill(i)
			_ = c.sockets[i].Close()
		})
	}
	c.restart(0, 1)
	return c
}

func (c *cluster) kill(i int) {
	if p := c.processes[i]; p != nil && p.Process != nil {
		_ = p.Process.Kill()
		_ = p.Wait()
	}
}

// restart kills processes with SIGKILL, and starts them again.
func (c *cluster) restart(processes ...int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, i := range processes {
		c.kill(i)

		p := exec.CommandContext(c.ctx, os.Args[0])
		p.Env = append(slices.Clone(c.environment), "METERING_NOW="+c.clock.Now().Format(time.RFC3339Nano))
		p.ExtraFiles, p.Stderr = []*os.File{c.sockets[i]}, c.t.Output()
		_, err := p.StdinPipe() // the process ends with it
		if err := errors.Join(err, p.Start()); err != nil {
			c.t.Error(err)
		}
		c.processes[i] = p
	}
}

func (c *cluster) crashDatabase() {
	if err := c.postgres.control("restart", "--log", c.postgres.data+".log"); err != nil {
		c.t.Error(err)
	}
}

// sendUsage sends overlapping batches from four gateways, and calls fault while they are busy.
func (c *cluster) sendUsage(fault func()) {
	var gateways sync.WaitGroup
	var sent atomic.Int64
	shared := c.newRecords(200)
	for range 4 {
		gateways.Go(func() {
			for range 8 {
				from := rand.IntN(150)
				c.deliver(rand.IntN(2), append(c.newRecords(100), shared[from:from+50]...))
				if sent.Add(1) == 10 {
					c.clock.advanceTo(c.clock.Now().Add(time.Minute))
					fault()
				}
			}
		})
	}
	gateways.Wait()
}

// newRecords returns records that are up to three days late, mostly of one customer.
func (c *cluster) newRecords(n int) (batch []record) {
	customers := append(slices.Collect(maps.Keys(testZones)), "acme", "acme", "acme")
	for i := range n {
		at := c.clock.Now().Add(-rand.N(72 * time.Hour))
		batch = append(batch, used(customers[i%len(customers)], fmt.Sprint(c.lastID.Add(1)), 1+rand.Int64N(9), at))
	}
	return batch
}

// deliver resends a batch to a process until that acknowledges it. It also sets the process's clock.
func (c *cluster) deliver(process int, batch []record) {
	for {
		now := url.QueryEscape(c.clock.Now().Format(time.RFC3339Nano))
		status, err := postBatch(c.ctx, c.urls[process]+"?now="+now, batch)
		if status == http.StatusNoContent {
			c.acknowledge(batch)
			return
		}
		if status == http.StatusBadRequest || c.clock.Sleep(c.ctx, 20*time.Millisecond) != nil {
			c.t.Errorf("a batch was not acknowledged: %d, %v", status, err)
			return
		}
	}
}

// advanceTo sets the clocks of the test and of both processes.
func (c *cluster) advanceTo(now time.Time) {
	c.clock.advanceTo(now)
	for i := range c.urls {
		c.deliver(i, nil)
	}
}

// await waits until a query returns no rows. It hurries the clock, to shorten leases and backoffs.
func (c *cluster) await(query string) {
	c.t.Helper()
	for len(c.sums(query)) > 0 {
		c.advanceTo(c.clock.Now().Add(time.Second))
		if err := c.clock.Sleep(c.ctx, 100*time.Millisecond); err != nil {
			c.t.Fatalf("%s still returns rows: %v", query, err)
		}
	}
}

// TestMain runs a process of the service in place of the tests, if the cluster has started it.
func TestMain(m *testing.M) {
	if os.Getenv("METERING_DB") == "" {
		os.Exit(m.Run())
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()
	log.Fatal(runReplica(context.Background()))
}

func runReplica(ctx context.Context) error {
	shifted := newShiftedClock()
	setClock := func(text string) {
		now, _ := time.Parse(time.RFC3339Nano, text) // the cluster has formatted it
		shifted.advanceTo(now)
	}
	setClock(os.Getenv("METERING_NOW"))

	db, _, err := open(ctx, os.Getenv("METERING_DB"))
	for err != nil { // the database may be restarting
		log.Print(err)
		_ = shifted.Sleep(ctx, 100*time.Millisecond)
		db, _, err = open(ctx, os.Getenv("METERING_DB"))
	}
	config := retryproof.Config{Clock: shifted, PollInterval: 100 * time.Millisecond}
	s, err := newReplica(db, config, os.Getenv("METERING_PROVIDER"))
	if err != nil {
		return err
	}

	listener, err := net.FileListener(os.NewFile(3, "socket"))
	if err != nil {
		return err
	}
	go func() {
		log.Fatal(http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			setClock(r.URL.Query().Get("now"))
			s.postUsage(w, r)
		})))
	}()
	return s.client.Run(ctx)
}

func newReplica(db database, config retryproof.Config, providerURL string) (*service, error) {
	config.Service = "metering"
	client, err := retryproof.New(db, config)
	if err != nil {
		return nil, err
	}
	s := &service{
		client:  client,
		cards:   provider{providerURL, http.DefaultClient},
		email:   func(context.Context, notice) error { return nil },
		now:     config.Clock.Now,
		dialect: forPostgres,
	}
	return s, s.setUp()
}

// shiftedClock runs at the real speed, from a time that can jump forward.
type shiftedClock struct {
	clock.Clock

	mu    sync.Mutex
	base  time.Time
	setAt time.Time
}

func newShiftedClock() *shiftedClock { return &shiftedClock{Clock: clock.System(), setAt: time.Now()} }

func (c *shiftedClock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.base.Add(time.Since(c.setAt)).Truncate(clock.Precision)
}

func (c *shiftedClock) advanceTo(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.After(c.base.Add(time.Since(c.setAt))) {
		c.base, c.setAt = now, time.Now()
	}
}

type postgresServer struct {
	bin, data string
	owner     *syscall.Credential // nil for the current user
}

// adoptServer takes control of a private server, and stops it when the test ends.
func adoptServer(t *testing.T, address string) *postgresServer {
	const query = `SELECT setting, current_setting('data_directory') FROM pg_config WHERE name = 'BINDIR'`
	output, err := exec.Command("psql", address, "-XAtc", query).Output()
	must(t, err)

	s := new(postgresServer)
	s.bin, s.data, _ = strings.Cut(strings.TrimSpace(string(output)), "|")
	if os.Getuid() == 0 {
		var stat syscall.Stat_t
		must(t, syscall.Stat(s.data, &stat))
		s.owner = &syscall.Credential{Uid: stat.Uid, Gid: stat.Gid}
	}
	t.Cleanup(func() { _ = s.control("stop") }) // it may be stopped already
	return s
}

// control stops or restarts the server without a checkpoint, as a crash would.
func (s *postgresServer) control(args ...string) error {
	args = append(args, "--pgdata", s.data, "--mode=immediate", "--wait", "--timeout=300")
	command := exec.Command(filepath.Join(s.bin, "pg_ctl"), args...)
	command.Dir, command.SysProcAttr = "/", &syscall.SysProcAttr{Credential: s.owner}
	if output, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("pg_ctl %s: %w\n%s", args[0], err, output)
	}
	return nil
}
