//go:build linux

package faults

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/postgres"
)

var (
	operations     = flag.Int("operations", 1000, "number of operations that the test of Start starts")
	providerOutage = flag.Duration("outage", 5*time.Second, "length of the provider's outage in the test of Start")
)

const (
	// envSender makes the test binary a replica. It holds the arguments of [serveSender].
	envSender = "RETRYPROOF_TEST_SENDER"

	// takeOver is more than the default lease and clock skew.
	takeOver = 18 * time.Second

	// hangEvery is the spacing of the orders whose first accepted call gets no response.
	hangEvery = 400
)

// sender starts one call to the provider for each order.
type sender struct {
	client *retryproof.Client[pgx.Tx]
	op     *retryproof.Runner[pgx.Tx, int, int, int]
}

const senderSchema = "CREATE TABLE receipts (id int)" // without a key, so that a second commit would show

func openSender(ctx context.Context, store, provider string, deduplicates bool) (s sender, _ error) {
	db, err := postgres.Open(ctx, postgres.Config{URL: store, Migrate: true})
	if err != nil {
		return s, err
	}
	context.AfterFunc(ctx, func() { _ = db.Close() })
	if s.client, err = retryproof.New(db, retryproof.Config{Service: "sender"}); err != nil {
		return s, err
	}

	op := retryproof.Operation[pgx.Tx, int, int, int]{
		Repeat: retryproof.Never(),
		Call: func(ctx context.Context, key string, order int) (int, error) {
			r, err := request{url: fmt.Sprint(provider, "?order=", order, "&pid=", os.Getpid()), key: key, body: "{}"}.send(ctx)
			if err = cmp.Or(err, equal("status", r.status, http.StatusOK)); r.status == http.StatusServiceUnavailable && !deduplicates {
				return 0, retryproof.NoEffect(err)
			}
			return order, err
		},
		Commit: func(ctx context.Context, tx pgx.Tx, order, _ int) (int, error) {
			_, err := tx.Exec(ctx, "INSERT INTO receipts VALUES ($1)", order)
			return order, err
		},
	}
	if deduplicates {
		op.Repeat = retryproof.Within(time.Hour)
	}
	s.op, err = retryproof.Define(s.client, "send", op)
	return s, err
}

func (s sender) start(ctx context.Context, order int) error {
	scope := retrytype.Scope{Caller: fmt.Sprint("tenant", order%7), Key: retrytype.Key(strconv.Itoa(order))}
	return s.client.Transact(ctx, func(ctx context.Context, tx pgx.Tx) error { return s.op.Start(ctx, tx, scope, order) })
}

// serveSender runs a replica until it fails.
func serveSender(arguments string) error {
	var address, store, provider string
	var deduplicates bool
	if _, err := fmt.Sscan(arguments, &address, &store, &provider, &deduplicates); err != nil {
		return err
	}
	s, err := openSender(context.Background(), store, provider, deduplicates)
	if err != nil {
		return err
	}

	mux := http.NewServeMux()
	mux.HandleFunc("POST /orders/{id}", func(w http.ResponseWriter, r *http.Request) {
		order, _ := strconv.Atoi(r.PathValue("id"))
		if err := s.start(r.Context(), order); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})

	failed := make(chan error)
	go func() { failed <- s.client.Run(context.Background()) }()
	go func() {
		failed <- (&http.Server{Addr: address, Handler: mux, ReadHeaderTimeout: patience}).ListenAndServe()
	}()
	return <-failed
}

// warehouse is a provider that counts the effects of its calls.
type warehouse struct {
	url          string
	deduplicates bool

	down    atomic.Bool
	refused atomic.Int64

	// The process whose ID is in victim gets no response to its next call, which is announced on held.
	victim atomic.Int64
	held   chan struct{}

	mu      sync.Mutex
	keys    map[string]bool
	effects map[int]int
	latest  map[int]arrival
}

type arrival struct {
	pid int
	at  time.Time
}

func newWarehouse(t *testing.T, deduplicates bool) *warehouse {
	p := &warehouse{
		deduplicates: deduplicates, held: make(chan struct{}, 1),
		keys: map[string]bool{}, effects: map[int]int{}, latest: map[int]arrival{},
	}
	server := httptest.NewServer(p)
	t.Cleanup(func() { server.CloseClientConnections(); server.Close() })
	p.url = server.URL
	return p
}

func (p *warehouse) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body) // only then does the server notice a disconnect
	order, _ := strconv.Atoi(r.URL.Query().Get("order"))
	pid, _ := strconv.Atoi(r.URL.Query().Get("pid"))
	key, down := r.Header.Get("Idempotency-Key"), p.down.Load()

	p.mu.Lock()
	p.latest[order] = arrival{pid, time.Now()}
	first := !p.keys[key]
	if !down && (first || !p.deduplicates) {
		p.keys[key] = true
		p.effects[order]++
	}
	p.mu.Unlock()

	switch {
	case down:
		p.refused.Add(1)
		w.WriteHeader(http.StatusServiceUnavailable)
	case p.victim.CompareAndSwap(int64(pid), 0):
		p.held <- struct{}{}
		pause(r.Context(), takeOver)
	case first && order%hangEvery == 0:
		pause(r.Context(), takeOver)
	default:
		pause(r.Context(), 100*time.Millisecond)
	}
}

// fleet is three replicas of a sender.
type fleet struct {
	t        *testing.T
	db       *pgxpool.Pool
	provider *warehouse
	replicas []*process
	observer sender // it never runs

	started int
	stops   []interruption
}

// interruption is a kill or freeze.
type interruption struct {
	arrival
	claimed []int // the orders that any replica was working on
}

func startFleet(t *testing.T, deduplicates bool) *fleet {
	store := newDatabase(t)
	f := &fleet{t: t, db: connect(t, store), provider: newWarehouse(t, deduplicates)}
	_, err := f.db.Exec(t.Context(), senderSchema)
	must(t, err)
	f.observer, err = openSender(t.Context(), store, f.provider.url, deduplicates)
	must(t, err)

	binary, err := os.Executable()
	must(t, err)
	for range 3 {
		address := freeAddress(t)
		env := fmt.Sprintf("%s=%s %s %s %t", envSender, address, store, f.provider.url, deduplicates)
		f.replicas = append(f.replicas, launch(t, &process{address: address, args: []string{binary}, env: []string{env}}))
	}
	return f
}

// start starts a tenth of the operations for each part, in the background. After a failure, a client
// repeats its request at the next replica.
func (f *fleet) start(parts int, at ...*process) (wait func()) {
	var next atomic.Int64
	var group sync.WaitGroup
	next.Store(int64(*operations * f.started / 10))
	f.started += parts
	last := *operations * f.started / 10

	for range *clients {
		group.Go(func() {
			for order := int(next.Add(1)); order <= last; order = int(next.Add(1)) {
				for try := order; f.t.Context().Err() == nil; try++ {
					ctx, cancel := context.WithTimeout(f.t.Context(), 2*time.Second)
					r, err := request{url: fmt.Sprint(at[try%len(at)].url(), "/orders/", order), body: "{}"}.send(ctx)
					cancel()
					if err == nil && r.status == http.StatusOK {
						break
					}
					pause(f.t.Context(), 10*time.Millisecond)
				}
			}
		})
	}
	f.t.Cleanup(group.Wait)
	return group.Wait
}

// duringCall calls stop when a call of p has taken effect, but has not returned.
func (f *fleet) duringCall(p *process, stop func(*process)) {
	f.provider.victim.Store(int64(p.cmd.Process.Pid))
	wait := f.start(1, f.replicas...)
	select {
	case <-f.provider.held:
	case <-time.After(patience):
		f.t.Fatalf("%s makes no call", p.address)
	}
	stop(p)
	wait()
}

func (f *fleet) kill(p *process) {
	p.stop(syscall.SIGKILL)
	f.recordStop(p)
	p.start()
}

func (f *fleet) recordStop(p *process) {
	stop := arrival{p.cmd.Process.Pid, time.Now()}
	rows, _ := f.db.Query(f.t.Context(), "SELECT idempotency_key::int FROM retryproof.operations WHERE state = 'PENDING'")
	claimed, err := pgx.CollectRows(rows, pgx.RowTo[int])
	must(f.t, err)
	f.stops = append(f.stops, interruption{stop, claimed})
}

// inFlight reports whether an operation's call timed out, or can have been in flight at a kill or freeze.
func (f *fleet) inFlight(r retryproof.Record[int]) bool {
	call := f.provider.latest[r.Input]
	for _, stop := range f.stops {
		// It may have waited long for its claim, or have been rejected in another replica before.
		if slices.Contains(stop.claimed, r.Input) && (call.pid == stop.pid || f.provider.effects[r.Input] == 0) {
			return true
		}

		sent := call.at.After(r.CreatedAt) // a call may be claimed but not sent
		if age := stop.at.Sub(r.CreatedAt); age > 0 && age < 5*time.Second && (!sent || call.pid == stop.pid) {
			return true
		}
	}
	return r.Input%hangEvery == 0
}

// settle waits until every operation has a receipt or is listed as unknown, and returns the latter.
func (f *fleet) settle() (unknown []retryproof.Record[int]) {
	await(f.t, "settle", time.Second, func(ctx context.Context) error {
		var receipts int
		err := f.db.QueryRow(ctx, "SELECT count(DISTINCT id) FROM receipts").Scan(&receipts)
		if err != nil || f.provider.deduplicates || receipts < *operations/2 {
			return cmp.Or(err, equal("receipts", receipts, *operations))
		}

		unknown, err = f.observer.op.Unresolved(ctx, *operations)
		for _, r := range unknown {
			err = cmp.Or(err, equal(fmt.Sprintf("state of %+v", r), r.State, retrytype.StateUnknown))
		}
		return cmp.Or(err, equal("receipts and unknown operations", receipts+len(unknown), *operations))
	})
	return unknown
}

// Add -operations 20000 -outage 5m for the full run.
func TestStart_TakesEffectOnceUnderFaults(t *testing.T) {
	t.Parallel()
	for name, deduplicates := range map[string]bool{"provider deduplicates": true, "provider does not deduplicate": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := startFleet(t, deduplicates)
			a, b, c := f.replicas[0], f.replicas[1], f.replicas[2]

			f.start(1, a, b, c)()
			f.duringCall(a, f.kill)
			f.start(1, a, b, c)()

			thawed := make(chan struct{})
			f.duringCall(b, func(p *process) {
				p.freeze()
				f.recordStop(p)
				time.AfterFunc(takeOver, func() {
					_ = p.cmd.Process.Signal(syscall.SIGCONT) // the last assertions fail if it stays frozen
					close(thawed)
				})
			})
			<-thawed
			f.start(1, a, b, c)()
			f.duringCall(c, f.kill)

			f.provider.down.Store(true)
			ends := time.Now().Add(*providerOutage)
			f.start(4, a, b, c)()
			pause(t.Context(), time.Until(ends)/2)
			f.kill(a)
			pause(t.Context(), time.Until(ends))
			f.provider.down.Store(false)

			recovered := time.Now()
			unknown := f.settle()
			t.Logf("%d operations, %d kills and freezes; %d calls during an outage of %v; settled %.0fs after it; %d unknown",
				*operations, len(f.stops), f.provider.refused.Load(), *providerOutage, time.Since(recovered).Seconds(), len(unknown))
			f.verify(unknown)
		})
	}
}

func (f *fleet) verify(unknown []retryproof.Record[int]) {
	t := f.t
	rows, _ := f.db.Query(t.Context(), "SELECT id FROM receipts")
	receipts, err := pgx.CollectRows(rows, pgx.RowTo[int])
	must(t, err)
	must(t, equal("receipts and unknown operations", len(receipts)+len(unknown), *operations))

	f.provider.mu.Lock()
	defer f.provider.mu.Unlock()
	for _, order := range receipts {
		must(t, equal(fmt.Sprint("effects of order ", order), f.provider.effects[order], 1))
	}
	for _, r := range unknown {
		if n := f.provider.effects[r.Input]; n > 1 || !f.inFlight(r) {
			t.Errorf("unknown with %d effects: %+v; latest call %v; stops %v", n, r, f.provider.latest[r.Input], f.stops)
		}
	}
	if !f.provider.deduplicates && len(unknown) < 3 {
		t.Errorf("got %d unknown operations, want at least the 3 whose calls were interrupted", len(unknown))
	}
}

// The promoted standby has the request, but neither its claim nor its result.
func TestStart_CallLostInFailoverIsNotRepeated(t *testing.T) {
	t.Parallel()
	first, second := testservice.PostgresPair(t)
	primary, standby, p := connect(t, first), connect(t, second), newWarehouse(t, false)

	do := func(db *pgxpool.Pool, statement string) {
		_, err := db.Exec(t.Context(), statement)
		must(t, err)
	}
	until := func(db *pgxpool.Pool, condition string) {
		await(t, condition, 50*time.Millisecond, func(ctx context.Context) error {
			var holds bool
			err := db.QueryRow(ctx, "SELECT "+condition).Scan(&holds)
			return cmp.Or(err, equal("result", holds, true))
		})
	}

	do(primary, senderSchema)
	both := strings.Replace(first, "/retryproof?", fmt.Sprintf(",127.0.0.1:%d/retryproof?", standby.Config().ConnConfig.Port), 1)
	s, err := openSender(t.Context(), both, p.url, false)
	must(t, err)
	run := func() (stop func()) {
		var running sync.WaitGroup
		ctx, cancel := context.WithCancel(t.Context())
		running.Go(func() { _ = s.client.Run(ctx) })
		return func() { cancel(); running.Wait() }
	}

	stop := run()
	must(t, s.start(t.Context(), 1))
	until(standby, "EXISTS (SELECT FROM receipts)")
	stop()

	must(t, s.start(t.Context(), 2))
	until(standby, "count(*) = 2 FROM retryproof.operations")
	do(standby, "ALTER SYSTEM SET primary_conninfo = ''")
	do(standby, "SELECT pg_reload_conf()")
	until(primary, "NOT EXISTS (SELECT FROM pg_stat_replication)")

	defer run()()
	until(primary, "count(*) = 2 FROM receipts")

	do(standby, "SELECT pg_promote()")
	do(primary, `SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity
		WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() ORDER BY pid`)

	await(t, "take over", 100*time.Millisecond, func(ctx context.Context) error {
		var state retrytype.State
		err := standby.QueryRow(ctx, "SELECT state FROM retryproof.operations WHERE idempotency_key = '2'").Scan(&state)
		if state == retrytype.StateScheduled {
			return errors.New("it is still scheduled")
		}
		return err
	})

	// New work is not affected.
	must(t, s.start(t.Context(), 3))
	until(standby, "EXISTS (SELECT FROM receipts WHERE id = 3)")

	unknown, err := s.op.Unresolved(t.Context(), 10)
	must(t, err)
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(unknown) != 1 || unknown[0].Input != 2 || unknown[0].State != retrytype.StateUnknown || p.effects[2] != 1 {
		t.Errorf("got %+v and %d effects, want order 2 to be unknown, with one effect", unknown, p.effects[2])
	}
}
