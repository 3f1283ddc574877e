package txtest

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// RunLocks tests that work which waits for a lock does not hold up other work. Each test requires
// unrelated work to finish before the first wait times out, which takes ten seconds.
//
// open returns a fixture whose application pool has the given size, and the SQL name of its table of
// operations. lockOrders is a statement that keeps other transactions from inserting the orders 0 to 9.
func RunLocks[T any](t *testing.T, open func(t *testing.T, poolSize int) (Fixture, string), lockOrders string) {
	const smallPool = 4 // pgx's default
	run := func(name string, poolSize int, test func(*lockedShop[T])) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fx, table := open(t, poolSize)
			test(newLockedShop[T](t, fx, table))
		})
	}

	run("ResultsOfCanceledJobs", smallPool, func(s *lockedShop[T]) {
		finish := s.cancelRunningJobs()
		finish()
		s.await("the results to wait", func() bool { return s.db.pending.Load() >= lockedRecords })
		s.wantUnrelatedWorkToFinish()
	})
	run("RenewalsOfCanceledJobs", smallPool, func(s *lockedShop[T]) {
		s.cancelRunningJobs()
		s.await("the renewals to wait", func() bool { return s.db.pending.Load() >= lockedRecords })
		s.wantUnrelatedWorkToFinish()
	})
	run("CommitHooksBehindAMigration", 24, func(s *lockedShop[T]) { s.hooksBehindMigration(lockOrders) })
	run("ResultsWithACommitHook", smallPool, (*lockedShop[T]).resultsWithCommitHook)
	run("InnerTransactions", smallPool, func(s *lockedShop[T]) { s.innerTransaction(smallPool) })
	run("Retries", smallPool, func(s *lockedShop[T]) { s.retries(nil) })
	run("RetriesWithAPrepareHook", smallPool, func(s *lockedShop[T]) {
		s.retries(func(context.Context, T, int) error { return nil })
	})
}

// lockedRecords is more than the connections of any pool that the store uses in these tests.
const lockedRecords = 20

// watchedDB counts the updates and transactions of a store that are in progress, and keeps the error
// of the first that has waited in vain.
type watchedDB[T any] struct {
	store.Transactor[T]
	pending  atomic.Int64
	timedOut atomic.Pointer[error]
}

func (w *watchedDB[T]) Update(ctx context.Context, op store.Op) error {
	if op.Wait == store.ShortWait { // background work that is meant to give up
		return w.Transactor.Update(ctx, op)
	}
	return w.watch(ctx, func() error { return w.Transactor.Update(ctx, op) })
}

func (w *watchedDB[T]) Transact(ctx context.Context, opts store.TxOptions, f func(context.Context, T) error) error {
	return w.watch(ctx, func() error { return w.Transactor.Transact(ctx, opts, f) })
}

func (w *watchedDB[T]) watch(ctx context.Context, call func() error) error {
	w.pending.Add(1)
	defer w.pending.Add(-1)

	err := call()
	if err != nil && (ctx.Err() != nil || retrytype.CodeOf(err) == retrytype.CodeConflict) {
		w.timedOut.CompareAndSwap(nil, &err)
	}
	return err
}

// lockedShop is a running client with default settings.
type lockedShop[T any] struct {
	*testing.T
	fx     Fixture
	table  string // of operations
	db     *watchedDB[T]
	client *retryproof.Client[T]

	pay    *retryproof.Runner[T, int, int, int]
	email  *retryproof.Job[T, int]
	emails atomic.Int64
}

func newLockedShop[T any](t *testing.T, fx Fixture, table string) *lockedShop[T] {
	s := &lockedShop[T]{T: t, fx: fx, table: table, db: &watchedDB[T]{Transactor: fx.DB.(store.Transactor[T])}}

	var err error
	s.client, err = retryproof.New(s.db, retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)})
	Must(t, err)

	s.pay = s.define("pay", retryproof.Operation[T, int, int, int]{
		Prepare: func(context.Context, T, int) error { return nil },
		Commit:  func(_ context.Context, _ T, _, reply int) (int, error) { return reply, nil },
	})
	s.email, err = retryproof.DefineJob(s.client, "email", func(context.Context, int) error {
		s.emails.Add(1)
		return nil
	})
	Must(t, err)
	return s
}

// define adds an operation whose provider by default responds immediately.
func (s *lockedShop[T]) define(name string, op retryproof.Operation[T, int, int, int]) *retryproof.Runner[T, int, int, int] {
	op.Repeat, op.SendsOnce = retryproof.Never(), true
	if op.Call == nil {
		op.Call = func(_ context.Context, _ string, in int) (int, error) { return in, nil }
	}
	runner, err := retryproof.Define(s.client, name, op)
	Must(s, err)
	return runner
}

func (s *lockedShop[T]) run() {
	var running sync.WaitGroup
	running.Go(func() {
		if err := s.client.Run(s.Context()); err != nil {
			s.Error(err)
		}
	})
	s.Cleanup(running.Wait)
}

func (s *lockedShop[T]) await(what string, done func() bool) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), patience)
	defer cancel()

	for !done() {
		if clock.System().Sleep(ctx, 10*time.Millisecond) != nil {
			s.Fatalf("timed out waiting for %s", what)
		}
	}
}

// holdOpen runs f in a transaction that stays open until rollback is called, or the test ends.
func (s *lockedShop[T]) holdOpen(f func(tx Tx)) (rollback func()) {
	ctx := context.WithoutCancel(s.Context())
	tx, err := s.fx.Begin(ctx, false)
	Must(s, err)
	rollback = func() { _ = tx.Rollback(ctx) }
	s.Cleanup(rollback)

	f(tx)
	return rollback
}

// lockRecords locks the records of the first n numbered runs of op, as canceling a saga does.
func (s *lockedShop[T]) lockRecords(op *retryproof.Runner[T, int, int, int], n int) (rollback func()) {
	return s.holdOpen(func(tx Tx) {
		for i := range n {
			record, err := op.Get(s.Context(), op.ID(numbered(i)))
			Must(s, err)
			Must(s, tx.Exec(s.Context(), "SELECT 1 FROM "+s.table+" WHERE id = '"+string(record.ID)+"' FOR UPDATE"))
		}
	})
}

func numbered(i int) retrytype.Scope { return retrytype.Scope{Key: retrytype.Key(strconv.Itoa(i))} }

// startEach starts n numbered runs of op in tx.
func (s *lockedShop[T]) startEach(ctx context.Context, tx T, op *retryproof.Runner[T, int, int, int], n int) error {
	for i := range n {
		if _, err := op.Start(ctx, tx, numbered(i), i); err != nil {
			return err
		}
	}
	return nil
}

// gate holds up calls until it opens or the test ends.
type gate struct {
	entered atomic.Int64
	opened  context.Context
	open    func()
}

func newGate(t *testing.T) *gate {
	g := new(gate)
	g.opened, g.open = context.WithCancel(t.Context())
	return g
}

func (g *gate) wait() {
	g.entered.Add(1)
	<-g.opened.Done()
}

// cancelRunningJobs cancels running jobs in a transaction that stays open. finish lets them return.
func (s *lockedShop[T]) cancelRunningJobs() (finish func()) {
	calls := newGate(s.T)
	slow := func(context.Context, int) error {
		calls.wait()
		return nil
	}
	job, err := retryproof.DefineJob(s.client, "export", slow, retryproof.JobConfig{Concurrency: 2 * lockedRecords})
	Must(s, err)
	s.run()

	Must(s, s.client.Transact(s.Context(), func(ctx context.Context, tx T) error {
		for i := range lockedRecords {
			if _, err := job.Start(ctx, tx, i, retryproof.OncePer(numbered(i))); err != nil {
				return err
			}
		}
		return nil
	}))
	s.await("the jobs to run", func() bool { return calls.entered.Load() == lockedRecords })

	s.holdOpen(func(tx Tx) {
		for i := range lockedRecords {
			Must(s, job.Cancel(s.Context(), tx.Native.(T), job.ID(numbered(i))))
		}
	})
	return calls.open
}

// hooksBehindMigration makes Commit hooks wait for the application's table. Each has locked its
// record by then, so the renewal of its lease waits too.
func (s *lockedShop[T]) hooksBehindMigration(lockOrders string) {
	const hooks = 10
	ship := s.define("ship", retryproof.Operation[T, int, int, int]{
		Recovery: retryproof.RecoveryConfig{Concurrency: 2 * hooks},

		// End just before the first renewal, which leaves the test most of the hooks' ten seconds.
		Call: func(ctx context.Context, _ string, in int) (int, error) {
			return in, clock.System().Sleep(ctx, 4*time.Second)
		},
		Commit: func(ctx context.Context, _ T, in, _ int) (int, error) { return in, s.fx.Exec(ctx, Insert(in)) },
	})
	s.run()

	rollback := s.holdOpen(func(tx Tx) { Must(s, tx.Exec(s.Context(), lockOrders)) })
	Must(s, s.client.Transact(s.Context(), func(ctx context.Context, tx T) error { return s.startEach(ctx, tx, ship, hooks) }))
	s.await("the hooks and their renewals to wait", func() bool { return s.db.pending.Load() >= 2*hooks })
	s.wantUnrelatedWorkToFinish()

	rollback()
	s.wantSucceeded(ship, hooks)
}

// resultsWithCommitHook locks the records of running calls, whose results need a transaction on the
// application's pool.
func (s *lockedShop[T]) resultsWithCommitHook() {
	calls := newGate(s.T)
	ship := s.define("ship", retryproof.Operation[T, int, int, int]{
		Call: func(_ context.Context, _ string, in int) (int, error) {
			calls.wait()
			return in, nil
		},
		Commit: func(_ context.Context, _ T, in, _ int) (int, error) { return in, nil },
	})
	s.run()

	const running = 6
	Must(s, s.client.Transact(s.Context(), func(ctx context.Context, tx T) error { return s.startEach(ctx, tx, ship, running) }))
	s.await("the calls to begin", func() bool { return calls.entered.Load() == running })

	rollback := s.lockRecords(ship, running)
	calls.open()
	s.await("the results to wait", func() bool { return s.db.pending.Load() >= 2 })
	s.wantUnrelatedWorkToFinish()

	rollback()
	s.wantSucceeded(ship, running)
	if got := calls.entered.Load(); got != running {
		s.Errorf("got %d calls, want %d", got, running)
	}
}

// retries repeats requests whose records are locked. Each must get its stored result.
func (s *lockedShop[T]) retries(prepare func(context.Context, T, int) error) {
	refund := s.define("refund", retryproof.Operation[T, int, int, int]{Prepare: prepare})
	s.run()
	for i := range lockedRecords {
		Must(s, errOf(refund.Do(s.Context(), numbered(i), i)))
	}
	rollback := s.lockRecords(refund, lockedRecords)

	var retries sync.WaitGroup
	var begun atomic.Int64
	for i := range lockedRecords {
		retries.Go(func() {
			begun.Add(1)
			if got, err := refund.Do(s.Context(), numbered(i), i); err != nil || got != i {
				s.Errorf("retry %d: got %v, %v, want its stored result", i, got, err)
			}
		})
	}
	defer retries.Wait()
	defer rollback()

	s.await("the retries to begin", func() bool { return begun.Load() == lockedRecords })
	s.wantUnrelatedWorkToFinish()
}

// innerTransaction begins a separate transaction inside the last one for which the pool has room. If that
// took the spare connection, a read without the transaction's context would wait for it forever.
func (s *lockedShop[T]) innerTransaction(poolSize int) {
	others := newGate(s.T)
	var running sync.WaitGroup
	defer running.Wait()
	defer others.open()
	for range poolSize - 2 {
		running.Go(func() {
			_ = s.client.Transact(s.Context(), func(context.Context, T) error {
				others.wait()
				return nil
			})
		})
	}
	s.await("the other transactions to begin", func() bool { return others.entered.Load() == int64(poolSize-2) })

	Must(s, s.client.Transact(s.Context(), func(context.Context, T) error {
		ctx, cancel := context.WithTimeout(s.Context(), 250*time.Millisecond)
		defer cancel()

		err := s.client.Transact(ctx, func(context.Context, T) error {
			s.Error("the inner transaction has taken the spare connection")
			return nil
		})
		WantNotDone(s, err, retrytype.CodeUnavailable)
		return s.fx.Exec(s.Context(), "SELECT 1")
	}))
}

func (s *lockedShop[T]) wantSucceeded(op *retryproof.Runner[T, int, int, int], n int) {
	s.Helper()
	for i := range n {
		s.await(fmt.Sprint("operation ", i, " to succeed"), func() bool {
			record, err := op.Get(s.Context(), op.ID(numbered(i)))
			return err == nil && record.State == retrytype.StateSucceeded
		})
	}
}

// wantUnrelatedWorkToFinish runs a payment in a request, a payment in the background and a job.
func (s *lockedShop[T]) wantUnrelatedWorkToFinish() {
	s.Helper()
	Must(s, errOf(s.pay.Do(s.Context(), retrytype.Scope{Key: "request"}, 1)))
	Must(s, s.client.Transact(s.Context(), func(ctx context.Context, tx T) error {
		if _, err := s.email.Start(ctx, tx, 0, retryproof.OncePer(numbered(0))); err != nil {
			return err
		}
		return s.startEach(ctx, tx, s.pay, 1)
	}))

	s.wantSucceeded(s.pay, 1)
	s.await("the job to succeed", func() bool {
		record, err := s.email.Get(s.Context(), s.email.ID(numbered(0)))
		return err == nil && record.State == retrytype.StateSucceeded
	})

	if err := s.db.timedOut.Load(); err != nil {
		s.Errorf("unrelated work finished only after a wait had timed out: %v", *err)
	}
	if got := s.emails.Load(); got != 1 {
		s.Errorf("the unrelated job ran %d times, want 1", got)
	}
}
