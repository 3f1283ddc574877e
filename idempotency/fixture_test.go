package idempotency_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

const (
	timeout   = 5 * time.Second
	retention = 30 * 24 * time.Hour // the default, which these tests pin
)

// rerun lets retries run a handler again after an unknown outcome.
var rerun = idempotency.External{Repeat: retryproof.Within(time.Hour)}

// faultyDB is an in-memory database with injectable faults.
type faultyDB struct {
	*memory.Store

	before       func(ctx context.Context, name string) error // runs before each write or transaction
	beforeCommit func() error                                 // an error rolls a transaction back
	afterCommit  error                                        // returned although it has committed
	isolation    atomic.Int64                                 // of the last transaction
}

func newDB() *faultyDB { return &faultyDB{Store: memory.New()} }

// fail makes the writes whose names start with prefix return err.
func (db *faultyDB) fail(prefix string, err error) {
	db.before = func(_ context.Context, name string) error {
		if strings.HasPrefix(name, prefix) {
			return err
		}
		return nil
	}
}

func (db *faultyDB) Update(ctx context.Context, op store.Op) error {
	if db.before != nil {
		if err := db.before(ctx, op.Name); err != nil {
			return err
		}
	}
	return db.Store.Update(ctx, op)
}

func (db *faultyDB) Transact(ctx context.Context, opts store.TxOptions, f func(context.Context, store.DB) error) error {
	if db.before != nil {
		if err := db.before(ctx, opts.Name); err != nil {
			return err
		}
	}
	db.isolation.Store(int64(opts.Isolation))

	err := db.Store.Transact(ctx, opts, func(ctx context.Context, tx store.DB) error {
		if err := f(ctx, tx); err != nil || db.beforeCommit == nil {
			return err
		}
		return db.beforeCommit()
	})
	return cmp.Or(err, db.afterCommit)
}

// fixture is a server with its database and clock.
type fixture struct {
	t     testing.TB
	clock *clocktest.Clock
	db    *faultyDB
	logs  bytes.Buffer
	rp    *retryproof.Client[store.DB]
	keys  *idempotency.Keys[store.DB]
	mw    *idempotency.Middleware // the last one created
	next  http.Handler            // what send calls
	runs  atomic.Int64

	callErr error // what the provider of serveInput returns
}

// newBase returns a fixture without a route.
func newBase(t testing.TB, db *faultyDB, config idempotency.Config) *fixture {
	t.Helper()
	w := &fixture{t: t, clock: clocktest.New(start), db: db}

	var err error
	w.rp, err = retryproof.New(db, retryproof.Config{
		Service: "test",
		Timeout: timeout,
		Clock:   w.clock,
		Logger:  slog.New(slog.NewTextHandler(&w.logs, nil)),
	})
	if err != nil {
		t.Fatal(err)
	}

	extend.Tasks(w.rp) // on the manual clock, nothing runs until the test steps it

	if config.Caller == nil {
		config.Caller = bearer
	}
	w.keys = idempotency.New(w.rp, config)
	return w
}

// newFixture serves handler under a Middleware.
func newFixture(t testing.TB, config idempotency.Config, handler http.HandlerFunc, opts ...idempotency.Option) *fixture {
	t.Helper()
	return modeMiddleware.fixture(t, config, handler, opts...)
}

func newExternal(t testing.TB, external idempotency.External, handler http.HandlerFunc) *fixture {
	t.Helper()
	w := newBase(t, newDB(), idempotency.Config{})
	w.next = w.middleware("test", external).Handler(w.counted(handler))
	return w
}

type txHandler = func(http.ResponseWriter, *http.Request, store.DB) error

// newTx serves a transactional handler that publishes one event and then calls handle.
func newTx(t testing.TB, handle txHandler, opts ...idempotency.TxOption) *fixture {
	t.Helper()
	w := newBase(t, newDB(), idempotency.Config{})
	w.next = w.keys.Tx(func(rw http.ResponseWriter, r *http.Request, tx store.DB) error {
		w.runs.Add(1)
		w.publish(r)
		return handle(rw, r, tx)
	}, opts...)
	return w
}

func (w *fixture) middleware(name string, external idempotency.External, opts ...idempotency.Option) *idempotency.Middleware {
	var err error
	if w.mw, err = w.keys.Middleware(name, external, append(opts, idempotency.WithStatusCheck())...); err != nil {
		w.t.Fatal(err)
	}
	return w.mw
}

func (w *fixture) counted(handler http.HandlerFunc) http.Handler {
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		w.runs.Add(1)
		handler(rw, r)
	})
}

// mode is one of the ways to make a route idempotent.
type mode string

const (
	modeTx           mode = "Tx"
	modeTxMiddleware mode = "TxMiddleware"
	modeMiddleware   mode = "Middleware"
	modeServe        mode = "Serve"
)

func (m mode) transactional() bool { return m == modeTx || m == modeTxMiddleware }

func (m mode) run(t *testing.T, test func(*testing.T, mode)) {
	t.Run(string(m), func(t *testing.T) {
		t.Parallel()
		test(t, m)
	})
}

func eachHandlerMode(t *testing.T, test func(*testing.T, mode)) {
	modeTx.run(t, test)
	modeTxMiddleware.run(t, test)
	modeMiddleware.run(t, test)
}

func eachMode(t *testing.T, test func(*testing.T, mode)) {
	eachHandlerMode(t, test)
	modeServe.run(t, test)
}

func (m mode) fixture(t testing.TB, config idempotency.Config, handler http.HandlerFunc, opts ...idempotency.Option) *fixture {
	t.Helper()
	w := newBase(t, newDB(), config)
	w.next = m.wrap(w, "test", w.counted(handler), opts...)
	return w
}

func (m mode) wrap(w *fixture, name string, next http.Handler, opts ...idempotency.Option) http.Handler {
	switch m {
	case modeTx:
		return w.keys.Tx(func(rw http.ResponseWriter, r *http.Request, _ store.DB) error {
			next.ServeHTTP(rw, r)
			return nil
		}, convert[idempotency.TxOption](opts)...)
	case modeTxMiddleware:
		return w.keys.TxMiddleware(convert[idempotency.TxOption](opts)...)(next)
	case modeMiddleware:
		return w.middleware(name, idempotency.External{Repeat: retryproof.Never()}, opts...).Handler(next)
	}

	type response = idempotency.Response
	op, err := retryproof.Define(w.rp, name, retryproof.Operation[store.DB, string, response, response]{
		Repeat: retryproof.Never(),
		Call: func(ctx context.Context, _, body string) (response, error) {
			rec := httptest.NewRecorder()
			next.ServeHTTP(rec, req{ctx: ctx, body: body}.request())
			if rec.Code >= 500 {
				return response{}, errUnknown
			}
			return response{Status: rec.Code, Body: rec.Body.Bytes()}, nil
		},
	})
	if err != nil {
		w.t.Fatal(err)
	}

	decode := func(_ *http.Request, _ retrytype.Scope, body []byte) (string, error) { return string(body), nil }
	route := idempotency.Serve(w.keys, op, decode, opts...)
	route.Render = func(_ string, out response) response { return out }
	return route
}

func convert[To any](opts []idempotency.Option) (out []To) {
	for _, opt := range opts {
		out = append(out, opt.(To))
	}
	return out
}

func (w *fixture) send(r req) *http.Response {
	rec := httptest.NewRecorder()
	w.next.ServeHTTP(rec, r.request())
	return rec.Result()
}

// sendAndRecover returns the value of the handler's panic. It also survives runtime.Goexit.
func (w *fixture) sendAndRecover(r req) (value any) {
	var wg sync.WaitGroup
	wg.Go(func() {
		defer func() { value = recover() }()
		w.send(r)
	})
	wg.Wait()
	return value
}

// runTasks advances the clock and runs the client's background tasks.
func (w *fixture) runTasks(after time.Duration) {
	w.t.Helper()
	w.clock.Advance(after)
	for _, task := range extend.Tasks(w.rp) {
		if task.Name == "admin" {
			continue // it would add a row for the service
		}
		if _, err := task.RunOnce(w.t.Context()); err != nil {
			w.t.Logf("%s: %v", task.Name, err)
		}
	}
}

func (w *fixture) wantRuns(want int64) {
	w.t.Helper()
	if got := w.runs.Load(); got != want {
		w.t.Errorf("handler runs: got %d, want %d", got, want)
	}
}

// publish writes an event in the transaction of the request's context.
func (w *fixture) publish(r *http.Request) {
	tx, _ := w.rp.Tx(r.Context())
	if err := w.rp.Publish(r.Context(), tx, retryproof.Event{Type: "order.placed"}); err != nil {
		w.t.Error(err)
	}
}

func (w *fixture) wantEvents(want int) {
	w.t.Helper()
	if got := strings.Count(w.dump(), "order.placed"); got != want {
		w.t.Errorf("committed events: got %d, want %d", got, want)
	}
}

// dump returns all rows of the library's tables, one per line.
func (w *fixture) dump() string {
	var out strings.Builder
	for _, table := range retryproof.Tables() {
		if table.Name == "manifests" { // it belongs to no request
			continue
		}
		rows, err := w.db.List(w.t.Context(), store.List{Table: table, Limit: 100})
		if err != nil {
			w.t.Fatal(err)
		}
		for _, row := range rows {
			fmt.Fprintf(&out, "%s %q\n", table.Name, any(row))
		}
	}
	return out.String()
}

func (w *fixture) wantNothingStored() {
	w.t.Helper()
	if rows := w.dump(); rows != "" {
		w.t.Errorf("got rows, want none:\n%s", rows)
	}
}

func (w *fixture) wantNotStored(texts ...string) {
	w.t.Helper()
	for _, text := range texts {
		if strings.Contains(w.dump(), text) {
			w.t.Errorf("%q was stored", text)
		}
	}
}

func (w *fixture) wantLog(texts ...string) {
	w.t.Helper()
	for _, text := range texts {
		if !strings.Contains(w.logs.String(), text) {
			w.t.Errorf("the log lacks %q:\n%s", text, &w.logs)
		}
	}
}

// firstScope is the scope of req{key: "K1"}.
var firstScope = scopeOf("POST /payments", "u1", "K1")

// checkStatus sends a status check for r. It returns the HTTP status, and the ID and state of r.
func (w *fixture) checkStatus(r req) (int, retrytype.ID, retrytype.State) {
	w.t.Helper()
	r.url = cmp.Or(r.url, "/payments")
	r.url += pick(strings.Contains(r.url, "?"), "&", "?") + "idempotency=resolve"
	r.body = "-"
	resp := w.send(r)

	var body struct {
		Operation retrytype.ID
		State     retrytype.State
	}
	if err := json.NewDecoder(resp.Body).Decode(&body); err != nil {
		w.t.Fatal(err)
	}
	return resp.StatusCode, body.Operation, body.State
}

// record returns the middleware's ID and state for firstScope. It voids an unused key.
func (w *fixture) record() (retrytype.ID, retrytype.State) {
	w.t.Helper()
	records, _ := w.mw.Unresolved(w.t.Context(), 100)
	for _, r := range records {
		if r.Scope == firstScope {
			return r.ID, r.State
		}
	}
	_, id, state := w.checkStatus(req{key: "K1"})
	return id, state
}

// id returns the middleware's ID for firstScope, which must be in use.
func (w *fixture) id() retrytype.ID {
	id, _ := w.record()
	return id
}

// wantState checks the middleware's state for firstScope. "" means unused; the key is then voided.
func (w *fixture) wantState(want retrytype.State) {
	w.t.Helper()
	if _, got := w.record(); got != cmp.Or(want, retrytype.StateVoid) {
		w.t.Errorf("got state %q, want %q", got, want)
	}
}
