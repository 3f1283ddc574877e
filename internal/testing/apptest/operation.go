package apptest

import (
	"cmp"
	"context"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// IntOperation is an operation whose input, reply and result are numbers.
type IntOperation = retryproof.Operation[store.DB, int, int, int]

// Define registers an operation whose input, reply and result are numbers.
func (a *App) Define(name string, op retryproof.Operation[store.DB, int, int, int]) *retryproof.Runner[store.DB, int, int, int] {
	a.Helper()
	runner, err := retryproof.Define(a.Client, name, op)
	a.Must(err)
	return runner
}

// Counted defines an operation that counts its calls in *calls. The call that takes the count to 1
// fails with [ErrBoom], and later ones return the count.
func Counted(a *App, name string, calls *int, op retryproof.Operation[store.DB, int, int, int]) *retryproof.Runner[store.DB, int, int, int] {
	op.Call = func(context.Context, string, int) (int, error) {
		if *calls++; *calls == 1 {
			return 0, ErrBoom
		}
		return *calls, nil
	}
	op.Repeat = cmp.Or(op.Repeat, retryproof.Never())
	return a.Define(name, op)
}

// OnceReturning calls Once under [Scope], with a function that returns out.
func OnceReturning[In, Out any](a *App, in In, out Out) error {
	return ErrOf(retryproof.Once(a.Context(), a.Client, Scope, in, func(context.Context, store.DB) (Out, error) {
		return out, nil
	}))
}
