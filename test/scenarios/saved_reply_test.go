package scenarios

import (
	"context"
	"reflect"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

var twelveEuros = apptest.Money{Decimal: apptest.NewDecimal(12), Currency: "EUR"}

// defineWithReply defines an operation that is never called twice and has no Lookup. After a failed
// Commit, only its saved reply can finish it.
func defineWithReply[Reply any](a *apptest.App, reply Reply, commitErr error) *retryproof.Runner[store.DB, int, Reply, int] {
	op, err := retryproof.Define(a.Client, "charge", retryproof.Operation[store.DB, int, Reply, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, int) (Reply, error) { return reply, nil },
		Commit: func(_ context.Context, _ store.DB, _ int, got Reply) (int, error) {
			if !reflect.DeepEqual(got, reply) {
				a.Errorf("Commit received %#v, want %#v", got, reply)
			}
			return 0, commitErr
		},
	})
	a.Must(err)
	return op
}

// stateAfterRestart fails the Commit of an operation whose provider returns reply. It returns the
// operation's state after another process has tried to recover it.
func stateAfterRestart[Reply any](t *testing.T, reply Reply) retrytype.State {
	t.Helper()
	a := apptest.NewApp(t)
	_, err := defineWithReply(a, reply, apptest.ErrBoom).Do(t.Context(), apptest.Scope, 1)
	a.WantError(err, retrytype.Unknown, retrytype.CodeUnknown)

	restarted := a.Replica()
	op := defineWithReply(restarted, reply, nil)
	restarted.Clock.Advance(time.Hour)
	restarted.Drain()

	record, err := op.Get(t.Context(), op.ID(apptest.Scope))
	a.Must(err)
	return record.State
}

func TestRecovery_UsesSavedReplyWhoseFieldInheritsBinaryMethods(t *testing.T) {
	t.Parallel()
	type charge struct {
		Amount apptest.Money
		Fees   map[string][]*apptest.Money
	}

	reply := charge{twelveEuros, map[string][]*apptest.Money{"card": {&twelveEuros}}}
	apptest.Equal(t, "state", stateAfterRestart(t, reply), retrytype.StateSucceeded)
}

func TestRecovery_DoesNotSaveReplyWhoseMethodPanics(t *testing.T) {
	t.Parallel()
	type charge struct{ Amount apptest.WriteOnlyMoney }

	t.Run("UnmarshalBinary", func(t *testing.T) {
		t.Parallel()
		apptest.Equal(t, "state", stateAfterRestart(t, twelveEuros), retrytype.StateUnknown)
	})
	t.Run("UnmarshalJSON", func(t *testing.T) {
		t.Parallel()
		reply := charge{apptest.WriteOnlyMoney(twelveEuros)}
		apptest.Equal(t, "state", stateAfterRestart(t, reply), retrytype.StateUnknown)
	})
}

func TestDo_CommitsReplyWhoseMethodPanics(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	op := defineWithReply(a, apptest.Money{Currency: "EUR"}, nil) // MarshalBinary panics on the nil Decimal

	a.Must(apptest.ErrOf(op.Do(t.Context(), apptest.Scope, 1)))
}

// A release has removed the UnmarshalJSON method that could read the saved reply.
func TestRecovery_LooksUpSavedReplyWhoseDecodingPanics(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	_, err := defineWithReply(a, []apptest.Money{twelveEuros}, apptest.ErrBoom).Do(t.Context(), apptest.Scope, 1)
	a.WantError(err, retrytype.Unknown, retrytype.CodeUnknown)

	type reply = []apptest.WriteOnlyMoney
	next := a.Replica()
	_, err = retryproof.Define(next.Client, "charge", retryproof.Operation[store.DB, int, reply, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, int) (reply, error) { return nil, apptest.ErrBoom },
		Lookup: func(context.Context, string, int) (reply, error) {
			return reply{apptest.WriteOnlyMoney(twelveEuros)}, nil
		},
		Commit: func(context.Context, store.DB, int, reply) (int, error) { return 0, nil },
	})
	next.Must(err)

	next.Clock.Advance(time.Hour)
	next.WantFinished("recover:charge", 1)
}

func TestOnce_RejectsValueWhoseDecodingPanics(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	value := []apptest.WriteOnlyMoney{apptest.WriteOnlyMoney(twelveEuros)}

	a.WantError(apptest.OnceReturning(a, value, 1), retrytype.NotDone, retrytype.CodeInvalid)
	a.WantError(apptest.OnceReturning(a, 1, value), retrytype.NotDone, retrytype.CodeInvalid)
}
