package retryproof_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var (
	start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	scope = retrytype.Scope{Endpoint: "top-up", Caller: "ann", Key: "k1"}

	errBoom = errors.New("boom")
)

const month = 30 * 24 * time.Hour

// account is the application's own table.
type account struct {
	name    string
	balance int
}

var accounts = store.NewTable("accounts", func(a *account, c *store.Columns) {
	store.Text(c, "name", &a.name)
	c.Key()
	c.Sums()
	store.Int(c, "balance", &a.balance)
})

func credit(ctx context.Context, db store.DB, name string, amount int) error {
	return db.Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
		accounts.Add(tx, &account{name, amount})
		return nil
	}})
}

// faultyDB passes every store call, by name, through an optional interceptor.
type faultyDB struct {
	*memory.Store
	intercept func(name string, call func() error) error
	lastTx    atomic.Pointer[store.TxOptions]

	lists, listed atomic.Int64
	timeline      atomic.Int64 // if set, the driver reports failovers, each of which increments it
}

func (f *faultyDB) Lineage() string { return strings.Repeat("/", int(f.timeline.Load())) }

func (f *faultyDB) call(name string, call func() error) error {
	if f.intercept == nil {
		return call()
	}
	return f.intercept(name, call)
}

func (f *faultyDB) Update(ctx context.Context, op store.Op) error {
	return f.call(op.Name, func() error { return f.Store.Update(ctx, op) })
}

func (f *faultyDB) Read(ctx context.Context, keys ...store.Key) (rows []store.Row, err error) {
	err = f.call("read", func() error {
		rows, err = f.Store.Read(ctx, keys...)
		return err
	})
	return rows, err
}

func (f *faultyDB) Transact(ctx context.Context, opts store.TxOptions, fn func(context.Context, store.DB) error) error {
	f.lastTx.Store(&opts)
	return f.call(opts.Name, func() error { return f.Store.Transact(ctx, opts, fn) })
}

// loseAck commits the next call with the given name but reports it as unconfirmed. With outage,
// every later call fails.
func (f *faultyDB) loseAck(name string, outage bool) {
	f.intercept = func(called string, call func() error) error {
		if err := call(); err != nil || called != name {
			return err
		}
		f.intercept = nil
		if outage {
			f.fail()
		}
		return store.Unconfirmed(errBoom)
	}
}

func (f *faultyDB) fail() {
	f.intercept = func(string, func() error) error { return store.Unavailable(errBoom) }
}

// app is one process of an application, with default settings and a manual clock.
type app struct {
	*testing.T
	*retryproof.Client[store.DB]
	db    *faultyDB
	clock *clocktest.Clock
	log   logBuffer

	mu     sync.Mutex
	events []string

	finished atomic.Int64 // see wantFinished
}

func newApp(t *testing.T, configure ...func(*retryproof.Config)) *app {
	t.Helper()
	first := &app{T: t, db: &faultyDB{Store: memory.New()}, clock: clocktest.New(start)}
	return first.replica(configure...)
}

// replica returns another process on the same database.
func (a *app) replica(configure ...func(*retryproof.Config)) *app {
	a.Helper()
	b := &app{T: a.T, db: &faultyDB{Store: a.db.Store}, clock: a.clock}
	config := retryproof.Config{
		Service:  "shop",
		Clock:    a.clock,
		Observer: b,
		Logger:   slog.New(slog.NewTextHandler(&b.log, nil)),
	}
	for _, f := range configure {
		f(&config)
	}

	var err error
	b.Client, err = retryproof.New(b.db, config)
	a.must(err)
	return b
}

func (a *app) Observe(o retryproof.Observation) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.events = append(a.events, o.Component+" "+o.Event)
	if o.Event == "committed" || o.Event == "recovered" {
		a.finished.Add(1)
	}
}

// step runs one background task once.
func (a *app) step(name string) (int, error) {
	a.Helper()
	for _, task := range a.Tasks() {
		if task.Name == name {
			return task.RunOnce(a.Context())
		}
	}
	a.Fatalf("no task named %q", name)
	return 0, nil
}

func (a *app) wantStep(name string, want int) {
	a.Helper()
	if got, err := a.step(name); got != want || err != nil {
		a.Fatalf("task %s: got %d, %v; want %d", name, got, err, want)
	}
}

// wantFinished runs a recovery task once, and checks how many operations that has finished.
func (a *app) wantFinished(name string, want int) {
	a.Helper()
	a.finished.Store(0)
	_, err := a.step(name)
	if got := int(a.finished.Swap(0)); got != want || err != nil {
		a.Fatalf("task %s: finished %d, %v; want %d", name, got, err, want)
	}
}

func (a *app) must(err error) {
	a.Helper()
	if err != nil {
		a.Fatal(err)
	}
}

func (a *app) wantBalance(name string, want int) {
	a.Helper()
	row, err := accounts.Find(a.Context(), a.db.Store, store.S(name))
	a.must(err)
	if row == nil {
		row = &account{}
	}
	equal(a, "balance of "+name, row.balance, want)
}

func (a *app) wantError(err error, outcome retrytype.Outcome, code retrytype.Code) {
	a.Helper()
	if retrytype.OutcomeOf(err) != outcome || retrytype.CodeOf(err) != code {
		a.Errorf("got %v, %q (%v); want %v, %q", retrytype.OutcomeOf(err), retrytype.CodeOf(err), err, outcome, code)
	}
}

func (a *app) wantEvent(event string) {
	a.Helper()
	if !slices.Contains(a.events, event) {
		a.Errorf("observed %q, want %q among them", a.events, event)
	}
}

func equal[T comparable](t testing.TB, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %+v, want %+v", what, got, want)
	}
}

func errOf[T any](_ T, err error) error { return err }

// on replaces the next call with the given name. It may run the original now, later or never.
func (f *faultyDB) on(name string, replace func(call func() error) error) {
	f.intercept = func(called string, call func() error) error {
		if called != name {
			return call()
		}
		f.intercept = nil
		return replace(call)
	}
}

// wantInvalid checks that err is a validation error that names the fields.
func (a *app) wantInvalid(err error, fields ...string) {
	a.Helper()
	a.wantError(err, retrytype.NotDone, retrytype.CodeInvalid)
	for _, field := range fields {
		equal(a, "error names "+field, err != nil && strings.Contains(err.Error(), field), true)
	}
}

func (a *app) wantLog(text string) {
	a.Helper()
	if !strings.Contains(a.log.String(), text) {
		a.Errorf("got log %q, want %q in it", a.log.String(), text)
	}
}

func (a *app) stats() control.Stats {
	a.Helper()
	stats, err := a.Control().Stats(a.Context())
	a.must(err)
	return stats
}

// wantDeadLetters reads the dead letters in pages of one.
func (a *app) wantDeadLetters(subscription string, want ...string) {
	a.Helper()
	var got []string
	var after *control.DeadLetter
	for range len(want) + 1 {
		page, err := a.Control().DeadLetters(a.Context(), subscription, after, 1)
		a.must(err)
		for _, letter := range page {
			got, after = append(got, letter.ID), &letter
		}
	}
	if !slices.Equal(got, want) {
		a.Errorf("got dead letters %.20q, want %.20q", got, want)
	}
}

// logBuffer can be read while background work is logging.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
