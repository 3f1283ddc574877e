package saga_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var start = time.Date(2026, 3, 29, 0, 59, 57, 0, time.UTC)

// counter is a seeded source that differs per runner.
type counter struct{ n uint64 }

func (c *counter) Uint64() uint64 {
	c.n++
	return c.n * 0x9e3779b97f4a7c15
}

// die simulates a crash by ending the goroutine.
func die() { runtime.Goexit() }

// dies runs step and reports whether it crashed.
func dies(step func()) (died bool) {
	died = true
	var wait sync.WaitGroup
	wait.Go(func() {
		step()
		died = false
	})
	wait.Wait()
	return died
}

// fixture holds the store and clock shared by a test's runners.
type fixture struct {
	t      *testing.T
	clock  *clocktest.Clock
	memory *memory.Store
	store  store.DB // memory, or a wrapper that injects faults
	rand   *counter
	seen   []string
	alarms []saga.Alarm
}

func newFixture(t *testing.T) *fixture {
	m := memory.NewFrom(&counter{})
	return &fixture{t: t, clock: clocktest.New(start), memory: m, store: m, rand: &counter{}}
}

// Observe records each event with the part of its key that follows the saga's ID.
func (l *fixture) Observe(o retryproof.Observation) {
	_, call, _ := strings.Cut(o.ID, ":")
	l.seen = append(l.seen, strings.TrimSpace(o.Event+" "+call))
}

func (l *fixture) client() *retryproof.Client[*store.Tx] {
	l.t.Helper()
	config := retryproof.Config{Service: "test", Clock: l.clock, Rand: l.rand, Observer: l, Logger: slog.New(slog.DiscardHandler)}
	client, err := retryproof.New(store.Portable(l.store), config)
	if err != nil {
		l.t.Fatal(err)
	}
	return client
}

func (l *fixture) config() saga.Config {
	return saga.Config{
		AlertAfter: 3,
		Alert:      func(_ context.Context, a saga.Alarm) { l.alarms = append(l.alarms, a) },
	}
}

// runner returns a runner that represents a new process.
func (l *fixture) runner(d ...saga.Definition) *saga.Runner {
	l.t.Helper()
	r, err := saga.New(l.client(), l.config(), d...)
	if err != nil {
		l.t.Fatal(err)
	}
	return r
}

func (l *fixture) start(r *saga.Runner, name string, id retrytype.ID) saga.Record {
	l.t.Helper()
	rec, err := r.Start(l.t.Context(), saga.Start{ID: id, Name: name, Input: []byte("12A")})
	if err != nil {
		l.t.Fatal(err)
	}
	return rec
}

func (l *fixture) read(id retrytype.ID) saga.Record {
	l.t.Helper()
	rec, err := saga.Read(l.t.Context(), l.memory, id)
	if err != nil || rec == nil {
		l.t.Fatalf("got %v, %v, want the saga %s", rec, err, id)
	}
	return *rec
}

// once calls RunOnce and reports an injected crash. It ignores errors.
func (l *fixture) once(r *saga.Runner) (n int, crashed bool) {
	var err error
	crashed = dies(func() { n, err = r.RunOnce(l.t.Context()) })
	return n, crashed || errors.Is(err, worker.ErrGoexit)
}

// settle calls RunOnce until the saga is final, skipping leases and backoff between calls.
func (l *fixture) settle(id retrytype.ID, d saga.Definition) saga.Record {
	l.t.Helper()
	r := l.runner(d)
	for range 60 {
		if rec := l.read(id); rec.State.Final() {
			return rec
		}
		if _, crashed := l.once(r); crashed {
			r = l.runner(d)
		}
		l.clock.Advance(20 * time.Minute)
	}

	l.t.Fatalf("the saga does not end: %+v, alarms %v", l.read(id), len(l.alarms))
	return saga.Record{}
}

var installation = memory.NewFrom(&counter{}).ID()

// nameOf returns the name that was hashed into key, if tests refer to it, and otherwise key.
func nameOf(key string) string {
	for _, id := range []string{"o_1:", "pay_7:"} {
		for _, call := range []string{"seat", "charge", "cancel:seat", "cancel:refund"} {
			if key == retrytype.KeyCompact.Derive(installation.Name(id+call)) {
				return id + call
			}
		}
	}
	return key
}

// callee is a provider that honors idempotency keys and never expires them.
type callee struct {
	outcomes map[string]string // key → result
	calls    []string          // every call that arrived, by key
	net      map[string]int64  // net amount by kind
}

func newCallee() *callee { return &callee{outcomes: map[string]string{}, net: map[string]int64{}} }

// do applies an effect once per key.
func (c *callee) do(key, kind string, amount int64) string {
	key = nameOf(key)
	c.calls = append(c.calls, key)
	if r, known := c.outcomes[key]; known {
		return r
	}
	c.net[kind] += amount
	r := fmt.Sprintf("%s_%d", kind, len(c.outcomes)+1)
	c.outcomes[key] = r
	return r
}

func (c *callee) count(key string) int {
	n := 0
	for _, k := range c.calls {
		if k == key {
			n++
		}
	}
	return n
}

func done(context.Context, saga.Call) ([]byte, error) { return nil, nil }

func check[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func keysOf(rec saga.Record) []string {
	var out []string
	for _, e := range rec.Log {
		out = append(out, e.Key+"="+string(e.State))
	}
	return slices.Clip(out)
}
