package drivers

import (
	"context"
	"database/sql"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/mysql"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/sqlite"
)

// The stages share two servers, because starting one takes seconds.
func TestFailover_OnMySQL(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it starts two servers; set -short=false")
	}

	a := mysqlNode{testservice.StartMySQL(t), t}
	b := mysqlNode{testservice.StartMySQL(t), t}
	address := newEndpoint(t, a.URL)
	config := installMySQL(t, mysql.Config{URL: testservice.FreshMySQLOn(t, address.url(a.URL))})
	open := func() store.Transactor[*sql.Tx] {
		db, err := mysql.Open(t.Context(), config)
		must(t, err)
		t.Cleanup(func() { _ = db.Close() })
		return db
	}

	// A crash and restart loses no acknowledged commit, and holds nothing.
	restarted := newPayer(t, open, payerConfig{service: "restarted"})
	restarted.start(3)
	a.Kill()
	a.Start()
	address.moveTo(a.URL)
	restarted.work()
	restarted.wantAllPaidOnce()

	// A switchover from a to b holds due work, unless it is known to be lossless.
	b.follow(a)
	stated := newPayer(t, open, payerConfig{service: "stated"})
	lossless := newPayer(t, open, payerConfig{service: "lossless", lossless: true})
	idle := newPayer(t, open, payerConfig{service: "idle"})
	stated.start(3)
	lossless.start(3)

	a.exec("SET GLOBAL read_only = ON")
	b.stopFollowing(a)
	b.promote()
	a.follow(b)
	address.moveTo(b.URL)

	stated.work()
	stated.wantHeld(3)
	submit(t, admin.New(stated.client), admin.Command{Kind: admin.NothingLost}, "switchover")
	stated.work()
	stated.wantAllPaidOnce()

	lossless.work()
	lossless.wantAllPaidOnce()

	// A process that only reads notices it too, so later work is not held.
	idle.work()
	idle.start(3)
	idle.work()
	idle.wantAllPaidOnce()

	// Server b crashes with commits that a has not received.
	returned := newPayer(t, open, payerConfig{service: "returned", searchable: true})
	returned.start(3)
	unaware := newPayer(t, open, payerConfig{service: "unaware", searchable: true})
	unaware.start(50)
	loseCommits(t, open, func() { a.stopFollowing(b) }, func() {
		b.Kill()
		a.promote()
		address.moveTo(a.URL)
	})
	returned.settle()
	returned.wantAllPaidOnce()
	unaware.settle()
	unaware.wantAllPaidOnce()

	// The address returns to b, which has no trace of that failover or of the calls since.
	b.Start()
	address.moveTo(b.URL)
	returned.settle()
	returned.wantAllPaidOnce()

	// A new process cannot know that there was another primary.
	unaware.startProcess(open())
	unaware.settle()
	unaware.wantAllPaidOnce()
}

func TestSnapshot_RestoredSQLiteFilePaysOnce(t *testing.T) {
	t.Parallel()
	live, snapshot := t.TempDir(), t.TempDir()
	openIn := func(dir string) store.Transactor[*sql.Tx] {
		db, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(dir, "db"), Migrate: true})
		must(t, err)
		t.Cleanup(func() { _ = db.Close() })
		return db
	}

	p := newPayer(t, func() store.Transactor[*sql.Tx] { return openIn(live) }, payerConfig{service: "shop", searchable: true})
	p.start(50)
	must(t, os.CopyFS(snapshot, os.DirFS(live)))
	p.settle()

	p.startProcess(openIn(snapshot))
	if p.succeeded() != 0 {
		t.Fatal("the restore has lost no commits")
	}
	p.settle()
	p.wantAllPaidOnce()
}

func TestFailover_OnPostgres(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it starts two servers; set -short=false")
	}

	primary, standby := testservice.PostgresPair(t)
	address := newEndpoint(t, primary)
	owner := testservice.AsRole(t, address.url(primary), testservice.OwnerRole)
	config := installPostgres(t, postgres.Config{URL: owner, Schema: "retryproof"})
	open := func() store.Transactor[pgx.Tx] {
		db, err := postgres.Open(t.Context(), config)
		must(t, err)
		t.Cleanup(func() { _ = db.Close() })
		return db
	}

	stopFollowing := func() {
		db := connect(t, "pgx", standby)
		runStatement(t, primary, "CREATE TABLE marker AS SELECT 1")
		awaitRow(t, db, "SELECT 1 FROM marker")
		runStatement(t, standby, "ALTER SYSTEM SET primary_conninfo = ''")
		runStatement(t, standby, "SELECT pg_reload_conf()")
		awaitRow(t, db, "SELECT 1 WHERE NOT EXISTS (SELECT FROM pg_stat_wal_receiver)")
	}
	loseCommits(t, open, stopFollowing, func() {
		runStatement(t, standby, "SELECT pg_promote()")
		address.moveTo(standby)
	})
}

// loseCommits promotes a standby that has the payouts, but none of the calls that were made for them.
func loseCommits[Tx any](t *testing.T, open func() store.Transactor[Tx], stopFollowing, failOver func()) {
	running := newPayer(t, open, payerConfig{service: "running", searchable: true})
	replaced := newPayer(t, open, payerConfig{service: "replaced", searchable: true})
	byJobs := newPayer(t, open, payerConfig{service: "jobs", searchable: true})
	byJobs.startByJobs(3)
	running.start(200)
	replaced.start(3)
	midJob := newPayer(t, open, payerConfig{service: "mid-job", searchable: true})
	commit, finish := midJob.beginJob()

	stopFollowing()
	commit()
	running.workUntilCalled(100)
	replaced.workUntilCalled(3)
	byJobs.workUntilCalled(3)
	if running.called() == 200 {
		t.Fatal("no payout is left for the new primary")
	}
	failOver()
	finish()

	replaced.startProcess(open())
	if replaced.succeeded() != 0 {
		t.Fatal("the failover has lost no commits")
	}
	for _, p := range []*payer[Tx]{running, replaced, byJobs, midJob} {
		p.settle()
		p.wantAllPaidOnce()
	}
}

const bankLag = 30 * time.Second

type payerConfig struct {
	service    string
	searchable bool // without a search, only an operator can end a hold
	lossless   bool
}

// payer is a service, on a manual clock, whose bank has no idempotency keys.
type payer[Tx any] struct {
	payerConfig
	t       *testing.T
	clock   *clocktest.Clock
	client  *retryproof.Client[Tx]
	payout  *retryproof.Runner[Tx, int, string, string]
	started []retryproof.StartItem[int]

	mu    sync.Mutex
	calls map[int][]time.Time
}

func newPayer[Tx any](t *testing.T, open func() store.Transactor[Tx], config payerConfig) *payer[Tx] {
	tomorrow := time.Now().Add(24 * time.Hour) // a dial compares its deadline with the real time
	p := &payer[Tx]{payerConfig: config, t: t, clock: clocktest.New(tomorrow), calls: map[int][]time.Time{}}
	p.startProcess(open())
	p.turn()
	return p
}

func (p *payer[Tx]) startProcess(db store.Transactor[Tx]) {
	var err error
	p.client, err = retryproof.New(db, retryproof.Config{
		Service:   p.service,
		Unrelated: []string{"service *"},
		Topology:  retryproof.TopologyConfig{LosslessFailovers: p.lossless},
		Clock:     p.clock,
		Logger:    slog.New(slog.DiscardHandler),
	})
	must(p.t, err)

	op := retryproof.Operation[Tx, int, string, string]{Call: p.pay, Repeat: retryproof.Never()}
	if p.searchable {
		op.Lookup, op.SearchLag = p.find, bankLag
		op.Reference = func(id string) string { return id }
	}
	p.payout, err = retryproof.Define(p.client, "payout", op)
	must(p.t, err)
}

func (p *payer[Tx]) pay(_ context.Context, key string, n int) (string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.calls[n] = append(p.calls[n], p.clock.Now())
	return key, nil
}

func (p *payer[Tx]) find(_ context.Context, key string, n int) (string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.calls[n]) == 0 || p.clock.Now().Sub(p.calls[n][0]) < bankLag {
		return "", retryproof.ErrNotAtProvider
	}
	return key, nil
}

func (p *payer[Tx]) called() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.calls)
}

func (p *payer[Tx]) start(payouts int) {
	p.t.Helper()
	for n := range payouts {
		scope := retrytype.Scope{Key: retrytype.Key(strconv.Itoa(n))}
		p.started = append(p.started, retryproof.StartItem[int]{Scope: scope, Input: n})
	}
	must(p.t, p.client.Transact(p.t.Context(), func(ctx context.Context, tx Tx) error {
		_, err := p.payout.StartMany(ctx, tx, p.started)
		return err
	}))
}

// startByJobs starts a job for each payout, which starts it with a business key.
func (p *payer[Tx]) startByJobs(payouts int) {
	job, err := retryproof.DefineJob(p.client, "settle", func(ctx context.Context, n int) error {
		return p.client.Transact(ctx, func(ctx context.Context, tx Tx) error {
			_, err := p.payout.Start(ctx, tx, p.started[n].Scope, n)
			return err
		})
	})
	must(p.t, err)

	for n := range payouts {
		scope := retrytype.Scope{Key: retrytype.Key(strconv.Itoa(n))}
		p.started = append(p.started, retryproof.StartItem[int]{Scope: scope, Input: n})
		must(p.t, p.client.Transact(p.t.Context(), func(ctx context.Context, tx Tx) error {
			_, err := job.Start(ctx, tx, n)
			return err
		}))
	}
}

// beginJob returns once a job with one attempt is running. commit lets that run start a payout, and
// finish lets it return nil.
func (p *payer[Tx]) beginJob() (commit, finish func()) {
	scope := retrytype.Scope{Key: "invoice"}
	p.started = append(p.started, retryproof.StartItem[int]{Scope: scope})

	var runs atomic.Int64
	paused, resume := make(chan struct{}), make(chan struct{})
	pauseFirstRun := func() {
		if runs.Load() == 1 {
			paused <- struct{}{}
			<-resume
		}
	}
	settle := func(ctx context.Context, n int) error {
		runs.Add(1)
		pauseFirstRun()
		defer pauseFirstRun()
		return p.client.Transact(ctx, func(ctx context.Context, tx Tx) error {
			_, err := p.payout.Start(ctx, tx, scope, n)
			return err
		})
	}
	job, err := retryproof.DefineJob(p.client, "settle", settle, retryproof.JobConfig{MaxAttempts: 1})
	must(p.t, err)
	must(p.t, p.client.Transact(p.t.Context(), func(ctx context.Context, tx Tx) error {
		_, err := job.Start(ctx, tx, 0)
		return err
	}))

	var worker sync.WaitGroup
	worker.Go(func() {
		for runs.Load() == 0 && p.t.Context().Err() == nil {
			p.turn()
		}
	})
	<-paused

	commit = func() {
		resume <- struct{}{}
		<-paused
		if _, err := p.payout.Get(p.t.Context(), p.payout.ID(scope)); err != nil {
			p.t.Errorf("the job has not started its payout: %v", err)
		}
	}
	finish = func() {
		p.clock.Advance(time.Second) // a failover takes time
		close(resume)
		worker.Wait()
	}
	return commit, finish
}

// turn runs each task once, and reports whether any had work or failed.
func (p *payer[Tx]) turn() (busy bool) {
	p.clock.Advance(10 * time.Millisecond)
	for _, task := range extend.Tasks(p.client) {
		n, err := task.RunOnce(p.t.Context())
		busy = busy || n > 0 || err != nil
	}
	return busy
}

func (p *payer[Tx]) workUntilCalled(payouts int) {
	for p.called() < payouts {
		if !p.turn() {
			p.t.Fatalf("%s: idle after %d calls", p.service, p.called())
		}
	}
}

// work does the work that is due in the next second.
func (p *payer[Tx]) work() {
	p.clock.Advance(time.Second)
	for range 500 {
		if !p.turn() {
			return
		}
	}
	p.t.Fatalf("%s: the tasks never became idle", p.service)
}

// settle works while the bank's search lags, and then for long enough that empty searches are settled.
func (p *payer[Tx]) settle() {
	for range 5 {
		p.work()
		p.clock.Advance(2 * bankLag)
	}
}

func (p *payer[Tx]) succeeded() (n int) {
	for _, item := range p.started {
		record, err := p.payout.Get(p.t.Context(), p.payout.ID(item.Scope))
		must(p.t, err)
		if record.State == retrytype.StateSucceeded {
			n++
		}
	}
	return n
}

func (p *payer[Tx]) wantHeld(want int64) {
	p.t.Helper()
	status, err := admin.New(p.client).Status(p.t.Context())
	must(p.t, err)
	if status.Held != want || p.called() != 0 {
		p.t.Errorf("%s: got %d held and %d called, want %d and 0", p.service, status.Held, p.called(), want)
	}
}

func (p *payer[Tx]) wantAllPaidOnce() {
	p.t.Helper()
	total := len(p.started)
	unpaid, unfinished := total-p.called(), total-p.succeeded()

	p.mu.Lock()
	defer p.mu.Unlock()
	doubled := 0
	for _, calls := range p.calls {
		doubled += len(calls) - 1
	}
	if doubled+unpaid+unfinished != 0 {
		p.t.Errorf("%s: of %d payouts, %d doubled, %d unpaid and %d unfinished",
			p.service, total, doubled, unpaid, unfinished)
	}
}
