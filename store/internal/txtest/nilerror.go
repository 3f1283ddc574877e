package txtest

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
)

// driverError is like the error of a database driver. It wraps nothing, and its methods panic if
// it is nil.
type driverError struct{ state string }

func (e *driverError) Error() string    { return e.state }
func (e *driverError) SQLState() string { return e.state }

// nilErrors are not nil, but hold a nil pointer. Each panics at another step of reading it.
var nilErrors = []error{
	(*retryproof.Failure)(nil),
	(*driverError)(nil),
	fmt.Errorf("charge: %w", (*retryproof.Failure)(nil)),
	fmt.Errorf("charge: %w", (*driverError)(nil)),
}

// nilErrorInRequest tests that a transaction rolls back if its function returns a nil pointer as its
// error. The caller may get a panic, but the next transaction must commit, and only its own writes.
func (s service[T]) nilErrorInRequest(t *testing.T) {
	const rolledBack, committed = 2000, 2100

	for i, nilError := range nilErrors {
		fail := func(ctx context.Context, _ T) error {
			Must(t, s.insert(ctx, rolledBack+i))
			return nilError
		}

		ignorePanic(func() { _ = s.Client.Transact(t.Context(), fail) })
		ignorePanic(func() {
			failOnce := func(ctx context.Context, tx T) (int, error) { return 0, fail(ctx, tx) }
			_, _ = retryproof.Once(t.Context(), s.Client, scopeOf(rolledBack+i), i, failOnce)
		})
		ignorePanic(func() {
			_ = s.Client.Transact(t.Context(), func(ctx context.Context, _ T) error {
				ignorePanic(func() { _ = s.Client.Transact(ctx, fail) })
				return nil
			})
		})

		Must(t, s.Client.Transact(t.Context(), func(ctx context.Context, _ T) error {
			return s.insert(ctx, committed+i)
		}))
	}

	s.wantRows(t, rolledBack, 0)
	s.wantRows(t, committed, len(nilErrors))
}

func ignorePanic(f func()) {
	defer func() { _ = recover() }()
	f()
}

// nilErrorInBackground tests that a subscriber, a schedule and an operation's Commit run again after
// they have returned a nil pointer as their error, and that the failed run's writes never commit.
func (s service[T]) nilErrorInBackground(t *testing.T) {
	const rolledBack, committed = 2200, 2300
	const subscribers, schedules, commits = 0, 10, 20 // the first row of each kind of function

	// A separate service keeps these functions out of the other tests.
	client, err := retryproof.New(s.Client.DB(), retryproof.Config{
		Service:   "nil",
		Unrelated: []string{"service *"},
		Timeout:   patience,
		Logger:    slog.New(slog.NewTextHandler(t.Output(), nil)),
	})
	Must(t, err)
	s.Client = client

	var failed sync.Map
	failFirst := func(ctx context.Context, kind, i int) error {
		row := kind + i
		if _, again := failed.Load(row); again {
			// A schedule goes on running after its success.
			if err := s.Exec(ctx, fmt.Sprintf("DELETE FROM %s WHERE id = %d", s.table, committed+row)); err != nil {
				return err
			}
			return s.insert(ctx, committed+row)
		}

		if err := s.insert(ctx, rolledBack+row); err != nil {
			return err
		}
		failed.Store(row, true)
		return nilErrors[i]
	}

	Must(t, s.Subscribe("nil", func(ctx context.Context, _ T, m retryproof.Message) error {
		i, _ := strconv.Atoi(m.ID)
		return failFirst(ctx, subscribers, i)
	}))
	for i := range nilErrors {
		schedule := retryproof.Interval(time.Second)
		Must(t, s.Every("nil-"+strconv.Itoa(i), schedule, func(ctx context.Context, _ T, _ time.Time) error {
			return failFirst(ctx, schedules, i)
		}))
	}

	// Without a Lookup, only the saved reply can finish this operation.
	op, err := retryproof.Define(client, "nil", operation[T]{
		Repeat:   retryproof.Never(),
		Call:     charge,
		Recovery: retryproof.RecoveryConfig{Rate: 1000},
		Commit: func(ctx context.Context, _ T, i int, reply []byte) ([]byte, error) {
			return reply, failFirst(ctx, commits, i)
		},
	})
	Must(t, err)

	for i := range nilErrors {
		if _, err := op.Do(t.Context(), scopeOf(i), i); retrytype.OutcomeOf(err) != retrytype.Unknown {
			t.Errorf("Do with nil error %d: got %v, want an unknown outcome", i, err)
		}
		Must(t, client.Transact(t.Context(), func(ctx context.Context, tx T) error {
			return s.Publish(ctx, tx, retryproof.Event{ID: strconv.Itoa(i), Type: "nil"})
		}))
	}

	s.runUntil(t, func() bool { return s.count(t, committed) == 3*len(nilErrors) })
	s.wantRows(t, rolledBack, 0)
}
