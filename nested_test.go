package retryproof_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// define registers an operation whose input, reply and result are numbers.
func (a *app) define(name string, op retryproof.Operation[store.DB, int, int, int]) *retryproof.Runner[store.DB, int, int, int] {
	a.Helper()
	runner, err := retryproof.Define(a.Client, name, op)
	a.must(err)
	return runner
}

func failWith(err error) func(context.Context, string, int) (int, error) {
	return func(context.Context, string, int) (int, error) { return 0, err }
}

// innerErrors return errors of the library that say nothing about the caller's own provider.
var innerErrors = map[string]func(context.Context, *app) error{
	"store read": func(ctx context.Context, a *app) error {
		a.db.on("read", func(func() error) error { return store.Unavailable(errBoom) })
		return errOf(accounts.Find(ctx, a.db, store.S("ann")))
	},
	"reused key": func(ctx context.Context, a *app) error {
		a.must(errOf(a.deposit(ctx, scope, 1, nil)))
		return errOf(a.deposit(ctx, scope, 2, nil))
	},
	"failure in Once": func(ctx context.Context, a *app) error {
		return errOf(a.deposit(ctx, scope, 1, func(context.Context) error { return &retryproof.Failure{} }))
	},
	"failure in Transact": func(ctx context.Context, a *app) error {
		return a.Transact(ctx, func(context.Context, store.DB) error { return &retryproof.Failure{} })
	},
	"failure in Prepare": func(ctx context.Context, a *app) error {
		return errOf(a.define("inner", retryproof.Operation[store.DB, int, int, int]{
			Repeat:  retryproof.Never(),
			Prepare: func(context.Context, store.DB, int) error { return &retryproof.Failure{} },
			Call:    failWith(nil),
		}).Do(ctx, scope, 1))
	},
	"declined operation": innerOperation(&retryproof.Failure{Code: "declined"}),
	"rejected operation": innerOperation(retryproof.NoEffect(errBoom)),
	"waiting operation":  innerOperation(&retryproof.WaitError{Until: start.Add(month)}),
	"joined errors": func(context.Context, *app) error {
		return errors.Join(&retryproof.Failure{}, store.Unavailable(errBoom))
	},
}

func innerOperation(result error) func(context.Context, *app) error {
	return func(ctx context.Context, a *app) error {
		inner := a.define("inner", retryproof.Operation[store.DB, int, int, int]{Repeat: retryproof.Never(), Call: failWith(result)})
		return errOf(inner.Do(ctx, scope, 1))
	}
}

func TestCall_InnerErrorLeavesOutcomeUnknown(t *testing.T) {
	t.Parallel()
	for name, inner := range innerErrors {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, charges := newApp(t), 0
			op := a.define("charge", retryproof.Operation[store.DB, int, int, int]{
				Repeat: retryproof.Never(),
				Call: func(ctx context.Context, _ string, _ int) (int, error) {
					if charges++; charges > 1 {
						return 0, nil
					}
					return 0, fmt.Errorf("after the charge: %w", inner(ctx, a))
				},
			})

			for range 2 {
				a.wantError(errOf(op.Do(t.Context(), scope, 10)), retrytype.Unknown, retrytype.CodeUnknown)
			}
			equal(t, "charges", charges, 1)

			record, err := op.Get(t.Context(), op.ID(scope))
			a.must(err)
			equal(t, "waits", !record.WaitUntil.IsZero(), false)
		})
	}
}
