package drivers

// This file has the uses of the library's configurations for largest_test.go. In each, something fails once,
// because many settings matter only then.

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
	"github.com/retryproof/retryproof/store/sqlite"
)

// A trial is a service that counts what its functions do.
type trial struct {
	*testing.T
	client *retryproof.Client[store.DB]

	mu     sync.Mutex
	counts map[string]int
	log    bytes.Buffer
}

func newTrial(t *testing.T, config retryproof.Config) (*trial, error) {
	s := &trial{T: t, counts: map[string]int{}}
	config.Service, config.Logger = "shop", slog.New(slog.NewTextHandler(s, nil))

	var err error
	s.client, err = retryproof.New(memory.New(), config)
	return s, err
}

func defaultTrial(t *testing.T) *trial {
	s, err := newTrial(t, retryproof.Config{})
	must(t, err)
	return s
}

// Write receives the log.
func (s *trial) Write(line []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.Write(line)
}

func (s *trial) count(what string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts[what]++
	return s.counts[what]
}

// failOnce takes a second, and fails the first time. It also fails if ctx ends, as after a timeout that overflows.
func (s *trial) failOnce(ctx context.Context, what string) error {
	first := s.count(what) == 1
	apptest.Elapse(time.Second)
	if first {
		return apptest.ErrBoom
	}
	return ctx.Err()
}

func (s *trial) want(what string, want int) {
	s.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if got := s.counts[what]; got != want || strings.Contains(s.log.String(), "panic") {
		s.Errorf("%s: got %d, want %d and no panic; the log is:\n%.2000s", what, got, want, &s.log)
	}
}

// run runs the client for three minutes, and then shuts it down.
func (s *trial) run() {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), 3*time.Minute)
	defer cancel()
	must(s, s.client.Run(ctx))
}

func (s *trial) transact(f func(ctx context.Context, tx store.DB) error) {
	s.Helper()
	must(s, s.client.Transact(s.Context(), f))
}

// subscribe adds a handler that counts what commits. The fifth event fails once.
func (s *trial) subscribe(config retryproof.SubscriptionConfig) error {
	return s.client.Subscribe("ledger", func(ctx context.Context, _ store.DB, m retryproof.Message) error {
		if strings.HasSuffix(m.ID, "5") && s.count("fifth") == 1 {
			return apptest.ErrBoom
		}
		return s.client.AfterCommit(ctx, func(context.Context) { s.count("handled") })
	}, config)
}

func (s *trial) publish() {
	s.transact(func(ctx context.Context, tx store.DB) error {
		events := make([]retryproof.Event, 9)
		for i := range events {
			events[i].ID = fmt.Sprint("e", i)
		}
		return s.client.Publish(ctx, tx, events...)
	})
}

type charge = retryproof.Operation[store.DB, int, int, int]

// defineCharge defines an operation whose first call for each amount has an unknown outcome.
func (s *trial) defineCharge(op charge) (*retryproof.Runner[store.DB, int, int, int], error) {
	op.Call = func(ctx context.Context, _ string, amount int) (int, error) {
		return amount, s.failOnce(ctx, fmt.Sprint("charge ", amount))
	}
	return retryproof.Define(s.client, "charge", op)
}

// ensure starts a charge, runs the client, and wants its result for a retry.
func (s *trial) ensure(runner *retryproof.Runner[store.DB, int, int, int], amount int) {
	s.Helper()
	scope := retryproof.Scope{Key: "k1"}
	s.transact(func(ctx context.Context, tx store.DB) error {
		return apptest.ErrOf(runner.Start(ctx, tx, scope, amount))
	})
	s.run()

	if got, err := runner.Ensure(s.Context(), scope, amount); got != amount || err != nil {
		s.Errorf("got %d, %v; want the result", got, err)
	}
	s.want(fmt.Sprint("charge ", amount), 2)
}

func useClient(t *testing.T, config retryproof.Config) error {
	s, err := newTrial(t, config)
	if err != nil {
		return err
	}
	runner, err := s.defineCharge(charge{Repeat: retryproof.Within(time.Hour)})
	if err := errors.Join(err, s.subscribe(retryproof.SubscriptionConfig{})); err != nil {
		return err
	}

	// Everything is sent twice, so a retention that overflows would show.
	for range 2 {
		_, err := retryproof.Once(t.Context(), s.client, apptest.Scope, 1, func(context.Context, store.DB) (int, error) {
			return s.count("once"), nil
		})
		must(t, err)
		_, _ = runner.Do(t.Context(), retryproof.Scope{Key: "k2"}, 200)
		s.publish()
		s.ensure(runner, 100)
	}
	s.want("once", 1)
	s.want("charge 200", 2)
	s.want("handled", 9)
	return nil
}

func useSubscription(t *testing.T, config retryproof.SubscriptionConfig) error {
	s := defaultTrial(t)
	if err := s.subscribe(config); err != nil {
		return err
	}
	s.publish()
	s.run()
	s.want("handled", 9)
	return nil
}

func namedLimit(limit retryproof.SharedLimit) retryproof.SharedLimit {
	if limit.Max > 0 {
		limit.Name = "provider"
	}
	return limit
}

func useJob(t *testing.T, config retryproof.JobConfig) error {
	s := defaultTrial(t)
	config.SharedLimit = namedLimit(config.SharedLimit)
	job, err := retryproof.DefineJob(s.client, "email", func(ctx context.Context, _ int) error { return s.failOnce(ctx, "runs") }, config)
	if err != nil {
		return err
	}

	for range 2 {
		s.transact(func(ctx context.Context, tx store.DB) error {
			return apptest.ErrOf(job.Start(ctx, tx, 1, retryproof.OncePer(apptest.Scope)))
		})
		s.run()
	}
	s.want("runs", 2)
	return nil
}

func useOperation(t *testing.T, op charge) error {
	s := defaultTrial(t)
	op.Repeat, op.Recovery.SharedLimit = retryproof.Within(time.Hour), namedLimit(op.Recovery.SharedLimit)
	if op.SearchLag > 0 {
		op.Repeat = retryproof.Never()
		op.Reference = func(int) string { return "ch_1" }
		op.Lookup = func(context.Context, string, int) (int, error) { return 0, retryproof.ErrNotAtProvider }
	}
	runner, err := s.defineCharge(op)
	if err != nil {
		return err
	}

	if op.SearchLag == 0 {
		s.ensure(runner, 100)
		return nil
	}
	_, _ = runner.Do(t.Context(), apptest.Scope, 100)
	s.run()
	s.want("charge 100", 1) // no search is ever settled
	return nil
}

type repeatArguments struct {
	Within       time.Duration
	UpTo, Freely int
}

func useRepeat(t *testing.T, arguments repeatArguments) error {
	repeat := retryproof.Within(cmp.Or(arguments.Within, time.Hour))
	if arguments.UpTo > 0 {
		repeat = retryproof.UpTo(arguments.UpTo)
	}
	if arguments.Freely > 0 {
		repeat = retryproof.Freely(arguments.Freely)
	}

	s := defaultTrial(t)
	runner, err := s.defineCharge(charge{Repeat: repeat})
	if err == nil {
		s.ensure(runner, 100)
	}
	return err
}

type scheduleSettings struct {
	retryproof.ScheduleConfig
	Interval time.Duration
}

func useSchedule(t *testing.T, settings scheduleSettings) error {
	s := defaultTrial(t)
	schedule := retryproof.Interval(cmp.Or(settings.Interval, 2*time.Minute))
	run := func(ctx context.Context, _ store.DB, _ time.Time) error { return s.failOnce(ctx, "runs") }
	if err := s.client.Every("report", schedule, run, settings.ScheduleConfig); err != nil {
		return err
	}

	s.run()
	if settings.Interval == 0 {
		s.want("runs", 2)
	} else {
		s.want("runs", 0)
	}
	return nil
}

func useTask(t *testing.T, task extend.Task) error {
	s := defaultTrial(t)
	task.Name, task.Drain = "sweep", task.Concurrency > 0
	task.RunOnce = func(ctx context.Context) (int, error) {
		apptest.Elapse(time.Second)
		if ctx.Err() == nil && s.count("runs") == 1 {
			s.count("first")
		}
		return 0, nil
	}
	if err := extend.AddTask(s.client, task); err != nil {
		return err
	}

	s.run()
	s.want("first", 1)
	if task.Interval > 0 {
		s.want("runs", 1)
	}
	return nil
}

type sagaSettings struct {
	saga.Operation[store.DB, int, int]
	AbandonAfter time.Duration
}

func useSaga(t *testing.T, settings sagaSettings) error {
	s := defaultTrial(t)
	op, calls := settings.Operation, 2
	op.Repeat, op.Recovery.SharedLimit = retryproof.Within(time.Hour), namedLimit(op.Recovery.SharedLimit)
	op.Call = func(ctx context.Context, _ string, _ int) (int, error) { return 0, s.failOnce(ctx, "calls") }
	if op.SearchLag > 0 {
		op.Repeat, calls = retryproof.Never(), 1
		op.Reference = func(int) string { return "ch_1" }
		op.Lookup = func(context.Context, string, int) (int, error) { return 0, retryproof.ErrNotAtProvider }
	}

	step := saga.Call("charge", op)
	if settings.AbandonAfter > 0 {
		undo := saga.Operation[store.DB, int, int]{Repeat: op.Repeat}
		undo.Call = func(context.Context, string, int) (int, error) { return s.count("undos"), nil }
		step = step.Undo(saga.Call("refund", undo)).AbandonAfter(settings.AbandonAfter)
	}
	flow, err := saga.Define(s.client, "order", step)
	if err != nil {
		return err
	}

	s.transact(func(ctx context.Context, tx store.DB) error {
		return apptest.ErrOf(flow.Start(ctx, tx, apptest.Scope, 1))
	})
	s.run()
	s.want("calls", calls)
	s.want("undos", 0)
	return nil
}

type keySettings struct {
	idempotency.Config
	External idempotency.External
}

// newKeys returns the panic with which idempotency.New rejects a configuration.
func (s *trial) newKeys(config idempotency.Config) (_ *idempotency.Keys[store.DB], err error) {
	defer func() {
		if rejection := recover(); rejection != nil {
			err = fmt.Errorf("%v", rejection)
		}
	}()
	return idempotency.New(s.client, config), nil
}

func useKeys(t *testing.T, settings keySettings) error {
	s := defaultTrial(t)
	settings.Caller = func(*http.Request) (string, error) { return "ann", nil }
	settings.External.Repeat = retryproof.Never()
	keys, err := s.newKeys(settings.Config)
	if err != nil {
		return err
	}
	external, err := keys.Middleware("pay", settings.External)
	if err != nil {
		return err
	}

	echo := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.count(r.URL.Path)
		apptest.Elapse(time.Second)
		_, _ = fmt.Fprint(w, r.FormValue("item"), r.Context().Err())
	})
	for path, handler := range map[string]http.Handler{"/orders": keys.TxMiddleware()(echo), "/pay": external.Handler(echo)} {
		var requests sync.WaitGroup
		for range 2 {
			requests.Go(func() {
				r, w := httptest.NewRequest(http.MethodPost, path, strings.NewReader("item=tea")), httptest.NewRecorder()
				r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
				r.Header.Set("Idempotency-Key", "3f2b8c1e-7a4d-4e9b-b6a0-5c1d2e3f4a5b")
				r.Header.Set("Prefer", fmt.Sprint("wait=", math.MaxInt))
				if handler.ServeHTTP(w, r); w.Body.String() != "tea<nil>" {
					t.Errorf("%s: got %d %s, want the handler's response", path, w.Code, w.Body)
				}
			})
			apptest.Elapse(time.Millisecond)
		}
		requests.Wait()
		s.want(path, 1)
	}
	return nil
}

// useStore makes a request twice, and wants one run.
func useStore(t *testing.T, db store.DB) {
	t.Helper()
	for _, owner := range []string{"first", "second"} {
		if got, err := claim(t.Context(), db, "k1", owner); got != "first" || err != nil {
			t.Errorf("got %q, %v; want the first owner", got, err)
		}
	}
}

func useSQLite(t *testing.T, config sqlite.Config) error {
	config.Path, config.Migrate = filepath.Join(t.TempDir(), "shop.db"), true
	config.Features, config.Tables = []store.Feature{store.FeatureKeys}, []*store.Schema{claims.Schema}
	db, err := sqlite.Open(t.Context(), config)
	if err != nil {
		return err
	}
	useStore(t, db)
	return db.Close()
}
