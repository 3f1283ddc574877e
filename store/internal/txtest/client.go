package txtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// patience is the long timeout that these tests use in place of the default ones, so that a slow
// machine does not change any outcome.
const patience = time.Minute

// awkward is a payload that text encodings of bytea and arrays must escape.
var awkward = []byte("\x00\xff\\x41'\"{NULL},é")

// service is the test application: a client, and a table that it accesses through the store's Pool,
// which joins the transaction in the context.
type service[T any] struct {
	*retryproof.Client[T]
	Fixture
	table string
}

// RunClient tests external calls (retryproof.Operation) and event subscriptions through a
// retryproof.Client. fx.DB must be a store.Transactor[T]. table is the name for a new application
// table.
func RunClient[T any](t *testing.T, fx Fixture, table string) {
	columns := "id bigint PRIMARY KEY"
	if !fx.ImmediateConstraints {
		columns += ", parent bigint REFERENCES " + table + " (id) DEFERRABLE INITIALLY DEFERRED"
	}
	Must(t, fx.Exec(t.Context(), "CREATE TABLE "+table+" ("+columns+")"))

	q, err := memory.New(clock.System(), memory.Config{})
	Must(t, err)
	client, err := retryproof.New(fx.DB.(store.Transactor[T]), retryproof.Config{
		Service: "orders",
		Queue:   q,
		Timeout: patience,
		Logger:  slog.New(slog.NewTextHandler(t.Output(), nil)),
	})
	Must(t, err)

	s := service[T]{Client: client, Fixture: fx, table: table}
	t.Run("Do_UnrelatedKeysAllSucceed", s.unrelatedOperations)
	t.Run("Do_KeepsReplyIfTransactionFails", s.keepsReply)
	t.Run("Start_InOwnTransactionIsAllOrNothing", s.startsInOwnTransaction)
	t.Run("StartMany_InOwnTransactionIsAllOrNothing", s.startsManyInOwnTransaction)
	t.Run("StartMany_OverlappingBatchesPrepareOnce", s.overlappingBatches)
	t.Run("Report_RacingCallCommitsOnce", s.racingReports)
	t.Run("Subscribe_AppliesOnlyWhatCommits", s.subscription)
	t.Run("AfterCommit_SkipsFailedCommitAndReplay", s.afterCommit)
	t.Run("Transact_NilPointerErrorRollsBack", s.nilErrorInRequest)
	t.Run("Run_NilPointerErrorIsRetried", s.nilErrorInBackground)
	t.Run("Unsubscribe_RejectedWhileLive", s.liveSubscription)
}

// liveSubscription tests that a new deployment cannot remove a subscription while an old one that
// still has its handler has recently run.
func (s service[T]) liveSubscription(t *testing.T) {
	config := retryproof.Config{Service: "live", Unrelated: []string{"service *"}, Timeout: patience}
	old, err := retryproof.New(s.Client.DB(), config)
	Must(t, err, old.Subscribe("mail", func(context.Context, T, retryproof.Message) error { return nil }))
	RunTasks(t, old)

	next, err := retryproof.New(s.Client.DB(), config)
	Must(t, err)
	if err := admin.New(next).Unsubscribe(t.Context(), "mail"); retrytype.CodeOf(err) != retrytype.CodeInProgress {
		t.Errorf("got %v, want CodeInProgress", err)
	}
}

func (s service[T]) insert(ctx context.Context, id int) error {
	return s.Exec(ctx, fmt.Sprintf("INSERT INTO %s (id) VALUES (%d)", s.table, id))
}

// insertOrphan returns no error but makes the transaction's COMMIT fail, by inserting a row that
// violates a deferred foreign key.
func (s service[T]) insertOrphan(ctx context.Context) error {
	if s.ImmediateConstraints {
		// The database has no deferred constraints. Send a ROLLBACK statement instead: the store
		// rejects it, and then does not let the transaction commit.
		_ = s.Exec(ctx, "ROLLBACK")
		return nil
	}
	return s.Exec(ctx, "INSERT INTO "+s.table+" VALUES (-1, -2)")
}

// count returns the number of rows in the test table with IDs from first to first+99.
func (s service[T]) count(t *testing.T, first int) int {
	query := fmt.Sprintf("SELECT count(*) FROM %s WHERE id BETWEEN %d AND %d", s.table, first, first+99)
	return s.ints(t, query)[0]
}

func (s service[T]) wantRows(t *testing.T, first, want int) {
	t.Helper()
	if got := s.count(t, first); got != want {
		t.Errorf("got %d rows with IDs in the range of 100 starting at %d, want %d", got, first, want)
	}
}

func scopeOf(id int) retrytype.Scope {
	return retrytype.Scope{Caller: `é\'"{NULL}`, Key: retrytype.Key(strconv.Itoa(id))}
}

// operation is an external call that takes an ID.
type operation[T any] = retryproof.Operation[T, int, []byte, []byte]

func charge(context.Context, string, int) ([]byte, error) { return awkward, nil }

// unrelatedOperations tests that concurrent operations with different idempotency keys all succeed,
// and that a retry repeats neither Prepare (rows from 0) nor Commit (rows from 100).
func (s service[T]) unrelatedOperations(t *testing.T) {
	op, err := retryproof.Define(s.Client, "unrelated", operation[T]{
		Repeat:  retryproof.Never(),
		Prepare: func(ctx context.Context, _ T, id int) error { return s.insert(ctx, id) },
		Call:    charge,
		Commit: func(ctx context.Context, _ T, id int, reply []byte) ([]byte, error) {
			return reply, s.insert(ctx, 100+id)
		},
	})
	Must(t, err)

	const workers, keys = 8, 32
	var wg sync.WaitGroup
	for worker := range workers {
		wg.Go(func() {
			for i := worker; i < 2*keys; i += workers { // the second half are replays
				id := i % keys
				if got, err := op.Do(t.Context(), scopeOf(id), id); err != nil || !bytes.Equal(got, awkward) {
					t.Errorf("Do with idempotency key %d: got %q, %v, want the provider's response", id, got, err)
				}
			}
		})
	}
	wg.Wait()

	s.wantRows(t, 0, keys)
	s.wantRows(t, 100, keys)
}

// keepsReply tests that an external call's response is kept when the transaction that records it
// (Operation.Commit) fails. For an operation that can neither be repeated nor looked up
// (Lookup), that response is the only evidence that the call succeeded.
func (s service[T]) keepsReply(t *testing.T) {
	faults := []func(context.Context) error{
		s.insertOrphan,
		func(ctx context.Context) error { return s.Exec(ctx, "ROLLBACK") },
		func(ctx context.Context) error {
			return s.Client.Transact(ctx, func(context.Context, T) error { return errHandler })
		},
	}

	faulty := true
	op, err := retryproof.Define(s.Client, "faulty", operation[T]{
		Repeat:   retryproof.Never(),
		Call:     charge,
		Recovery: retryproof.RecoveryConfig{Rate: 1000},
		Commit: func(ctx context.Context, _ T, id int, reply []byte) ([]byte, error) {
			err := s.insert(ctx, 200+id)
			if faulty {
				_ = faults[id](ctx)
			}
			return reply, err
		},
	})
	Must(t, err)

	for id := range faults {
		if _, err := op.Do(t.Context(), scopeOf(id), id); retrytype.OutcomeOf(err) != retrytype.Unknown {
			t.Errorf("Do with injected fault %d: got error %v, want an unknown outcome", id, err)
		}
		if record, err := op.Get(t.Context(), op.ID(scopeOf(id))); record.State != retrytype.StateUnknown {
			t.Fatalf("injected fault %d: operation state is %s, %v, want unknown", id, record.State, err)
		}
	}
	s.wantRows(t, 200, 0)

	faulty = false
	s.runUntil(t, func() bool { return s.count(t, 200) == len(faults) })
}

// startsInOwnTransaction tests Start in a transaction that the application began itself, and
// commits even after an error. Prepare inserts three rows in three ways. If it then fails, neither
// those rows nor the operation may be stored.
func (s service[T]) startsInOwnTransaction(t *testing.T) {
	const accepted, rejected = 600, 700
	var own Tx

	op, err := retryproof.Define(s.Client, "payout", operation[T]{
		Repeat: retryproof.Never(),
		Call:   charge,
		Prepare: func(ctx context.Context, _ T, id int) error {
			const insert = "INSERT INTO %s (id) VALUES (%d)"
			Must(t, own.Exec(ctx, fmt.Sprintf(insert, s.table, id+1)), s.insert(ctx, id+2))

			nested, err := s.Begin(ctx, false)
			Must(t, err)
			Must(t, nested.Exec(ctx, fmt.Sprintf(insert, s.table, id+3)), nested.Commit(ctx))

			if id == rejected {
				return errHandler
			}
			return nil
		},
	})
	Must(t, err)

	ctx := t.Context()
	own, err = s.Begin(ctx, false)
	Must(t, err)
	defer func() { _ = own.Rollback(ctx) }()

	wantError(t, errOf(op.Start(ctx, own.Native.(T), scopeOf(rejected), rejected)), errHandler)
	Must(t, errOf(op.Start(ctx, own.Native.(T), scopeOf(accepted), accepted)), own.Commit(ctx))

	s.wantRows(t, rejected, 0)
	_, err = op.Get(ctx, op.ID(scopeOf(rejected)))
	WantNotDone(t, err, retrytype.CodeNotFound)

	s.wantRows(t, accepted, 3)
	_, err = op.Get(ctx, op.ID(scopeOf(accepted)))
	Must(t, err)
}

// startsManyInOwnTransaction tests StartMany in a transaction that the application began itself.
// Repeated items are prepared once, and a batch with a rejected item stores none of its items. So
// of the IDs first to first+3, only first+2 is missing.
func (s service[T]) startsManyInOwnTransaction(t *testing.T) {
	const first, rejected = 1000, 1099
	op, err := retryproof.Define(s.Client, "payroll", operation[T]{
		Repeat: retryproof.Never(),
		Call:   charge,
		Prepare: func(ctx context.Context, _ T, id int) error {
			if id == rejected {
				return errHandler
			}
			return s.insert(ctx, id)
		},
	})
	Must(t, err)

	ctx := t.Context()
	own, err := s.Begin(ctx, false)
	Must(t, err)
	defer func() { _ = own.Rollback(ctx) }()
	start := func(ids ...int) error {
		var items []retryproof.StartItem[int]
		for _, id := range ids {
			items = append(items, retryproof.StartItem[int]{Scope: scopeOf(id), Input: id})
		}
		_, err := op.StartMany(ctx, own.Native.(T), items)
		return err
	}

	Must(t, start(first, first+1, first))
	wantError(t, start(first+2, rejected), errHandler)
	Must(t, start(first+1, first+3), own.Commit(ctx))

	s.wantRows(t, first, 3)
	_, err = op.Get(ctx, op.ID(scopeOf(first+2)))
	WantNotDone(t, err, retrytype.CodeNotFound)

	record, err := op.Get(ctx, op.ID(scopeOf(first)))
	Must(t, err)
	if record.Input != first || record.Scope.Caller != scopeOf(first).Caller {
		t.Errorf("got %+v, want the first item", record)
	}
}

// overlappingBatches tests concurrent StartMany calls that share keys: batch i has the keys i and
// i+1. All must succeed, and exactly one Prepare must commit for each key.
func (s service[T]) overlappingBatches(t *testing.T) {
	const first, batches, size = 1100, 3, 2
	var prepares atomic.Int64
	op, err := retryproof.Define(s.Client, "invoices", operation[T]{
		Repeat: retryproof.Never(),
		Call:   charge,
		Prepare: func(ctx context.Context, _ T, _ int) error {
			// Each run inserts a different row, so that the batches collide only on the operations'
			// records.
			return s.insert(ctx, first+int(prepares.Add(1)))
		},
	})
	Must(t, err)

	var starts sync.WaitGroup
	errs := make([]error, batches)
	for i := range batches {
		var items []retryproof.StartItem[int]
		for id := i; id < i+size; id++ {
			items = append(items, retryproof.StartItem[int]{Scope: scopeOf(id), Input: id})
		}
		starts.Go(func() {
			errs[i] = s.Client.Transact(t.Context(), func(ctx context.Context, tx T) error {
				_, err := op.StartMany(ctx, tx, items)
				_, blamesItem := errors.AsType[*retryproof.ItemError](err)
				if blamesItem && retrytype.CodeOf(err) == retrytype.CodeConflict {
					t.Errorf("a valid item was rejected: %v", err)
				}
				return err
			})
		})
	}
	starts.Wait()
	Must(t, errs...)
	s.wantRows(t, first, batches+size-1)
}

// racingReports tests that Commit takes effect once when a call's own result races with two webhook
// reports of it, and that a retry replays the result that Do first returned.
func (s service[T]) racingReports(t *testing.T) {
	var op *retryproof.Runner[T, int, int, int]
	var reports sync.WaitGroup
	var runs atomic.Int64

	op, err := retryproof.Define(s.Client, "racing", retryproof.Operation[T, int, int, int]{
		Repeat: retryproof.Never(),
		Call: func(_ context.Context, _ string, id int) (int, error) {
			for range 2 {
				reports.Go(func() {
					report := retryproof.Report[int]{Source: "webhook", EventID: "evt", Reply: 1}
					if _, err := op.Report(t.Context(), op.ID(scopeOf(id)), report); err != nil {
						t.Errorf("report %d: %v", id, err)
					}
				})
			}
			return 1, nil
		},
		// The call and both reports race to run Commit. Those that lose must not get a unique violation
		// from the winner's row.
		Commit: func(ctx context.Context, _ T, id, _ int) (int, error) {
			return int(runs.Add(1)), s.insert(ctx, 300+id)
		},
	})
	Must(t, err)

	const keys = 5
	for id := range keys {
		first, err := op.Do(t.Context(), scopeOf(id), id)
		reports.Wait()
		replay, replayErr := op.Do(t.Context(), scopeOf(id), id)
		if err = errors.Join(err, replayErr); err != nil || first != replay {
			t.Errorf("idempotency key %d: Do returned %d, then %d on retry (error: %v), "+
				"want equal results", id, first, replay, err)
		}
	}
	s.wantRows(t, 300, keys)
}

// subscription tests that a handler's writes are kept only if its transaction commits. Twelve good
// events each insert a row from 400 on. The event "orphan" inserts row 500 but makes COMMIT fail,
// so it must become a dead letter and leave no row.
func (s service[T]) subscription(t *testing.T) {
	const good = 12
	// The ID of a good event is the number of its row.
	Must(t, s.Subscribe("billing", func(ctx context.Context, _ T, m retryproof.Message) error {
		if m.Type == "orphan" {
			return errors.Join(s.insert(ctx, 500), s.insertOrphan(ctx))
		}
		if !bytes.Equal(m.Body, awkward) {
			t.Errorf("got body %q, want %q", m.Body, awkward)
		}
		id, _ := strconv.Atoi(m.ID)
		return s.insert(ctx, id)
	}, retryproof.SubscriptionConfig{MaxAttempts: 1}))

	events := []retryproof.Event{{Type: "orphan", Group: "g"}}
	for i := range good {
		events = append(events, retryproof.Event{ID: strconv.Itoa(400 + i), Type: "NULL", Body: awkward})
	}
	// Put the last good event in the orphan's group, so that it is handled after the orphan. Even if
	// all the other events come first, a success then follows the orphan's failure, which shows the
	// subscriber that there is no outage.
	events[good].Group = "g"
	Must(t, s.Client.Transact(t.Context(), func(ctx context.Context, tx T) error {
		return s.Publish(ctx, tx, events...)
	}))

	s.runUntil(t, func() bool {
		dead, err := admin.New(s.Client).DeadLetters(t.Context(), admin.Filter{Limit: good + 1})
		Must(t, err)
		return s.count(t, 400)+len(dead.Items) > good
	})
	s.wantRows(t, 400, good)
	s.wantRows(t, 500, 0)
}

// runUntil runs the retryproof.Client's background tasks until done reports true.
func (s service[T]) runUntil(t *testing.T, done func() bool) {
	t.Helper()
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()

	wg.Go(func() { _ = s.Client.Run(ctx) })
	for !done() {
		Must(t, clock.System().Sleep(ctx, 20*time.Millisecond))
	}
}

// RunTasks runs each of the client's background tasks once.
func RunTasks[Tx any](t *testing.T, client *retryproof.Client[Tx]) {
	for _, task := range extend.Tasks(client) {
		_, err := task.RunOnce(t.Context())
		Must(t, err)
	}
}

func errOf[T any](_ T, err error) error { return err }
