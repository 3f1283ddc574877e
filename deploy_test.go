package retryproof_test

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

type (
	amountOnly   struct{ Amount int }
	withCurrency struct {
		Amount   int
		Currency string
	}
	renamedAmount struct{ AmountMinor int }
	retiredField  struct {
		Amount   int
		Currency json.RawMessage `json:",omitempty"`
	}
)

// release is one version of a service. Its operation takes an In, and its provider fails until up
// is set.
type release[In any] struct {
	*app
	op     *retryproof.Runner[store.DB, In, string, string]
	up     bool
	booked []In
}

func deploy[In any](a *app) *release[In] {
	r := &release[In]{app: a.replica()}
	var err error
	r.op, err = retryproof.Define(r.Client, "charge", retryproof.Operation[store.DB, In, string, string]{
		RetryFor: month,
		Call: func(context.Context, string, In) (string, error) {
			if !r.up {
				return "", errBoom
			}
			return "ch_1", nil
		},
		Commit: func(_ context.Context, _ store.DB, in In, charge string) (string, error) {
			r.booked = append(r.booked, in)
			return charge, nil
		},
	})
	a.must(err)
	return r
}

// recover runs a recovery attempt with a working provider, and returns the number of bookings.
func (r *release[In]) recover() int {
	r.up = true
	r.clock.Advance(time.Hour)
	_, _ = r.step("recover:charge")
	return len(r.booked)
}

func TestRecovery_NeverActsOnLossyInput(t *testing.T) {
	t.Parallel()
	a, in := newApp(t), withCurrency{3000, "JPY"}
	writer := deploy[withCurrency](a)
	a.wantError(errOf(writer.op.Do(t.Context(), scope, in)), retrytype.Unknown, retrytype.CodeUnknown)

	older := deploy[amountOnly](a)
	equal(t, "bookings without the currency", older.recover(), 0)
	equal(t, "bookings with a renamed amount", deploy[renamedAmount](a).recover(), 0)
	_, err := older.op.Get(t.Context(), writer.op.ID(scope))
	equal(t, "error names the field", err != nil && strings.Contains(err.Error(), "Currency"), true)

	if writer.recover() != 1 || writer.booked[0] != in {
		t.Errorf("the release that can read the input booked %v, want %v", writer.booked, in)
	}
}

func TestRecovery_DropsZeroAndRetiredFields(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	_, _ = deploy[withCurrency](a).op.Do(t.Context(), scope, withCurrency{Amount: 3000})
	equal(t, "bookings without a zero field", deploy[amountOnly](a).recover(), 1)

	a = newApp(t)
	_, _ = deploy[withCurrency](a).op.Do(t.Context(), scope, withCurrency{3000, "JPY"})
	equal(t, "bookings with a retired field", deploy[retiredField](a).recover(), 1)
}

func TestOnce_DoesNotReplayLossyResult(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.must(onceReturning(a, 1, amountOnly{3000}))
	a.wantError(onceReturning(a, 1, renamedAmount{}), retrytype.Done, retrytype.CodeUnavailable)
	a.must(onceReturning(a, 1, withCurrency{}))
}

func TestOnce_FingerprintSurvivesAddedAndMovedFields(t *testing.T) {
	t.Parallel()
	type before struct {
		Amount int
		Lines  []amountOnly
		Tags   map[string]int
	}
	type after struct {
		Tags  map[string]int
		Token [16]byte
		Lines []withCurrency
		amountOnly
		Tip *int
		At  time.Time
	}

	a := newApp(t)
	a.must(onceReturning(a, before{1, []amountOnly{{2}}, map[string]int{"a": 0}}, 1))
	same := after{amountOnly: amountOnly{1}, Lines: []withCurrency{{Amount: 2}}, Tags: map[string]int{"a": 0}}
	a.must(onceReturning(a, same, 1))

	for name, change := range map[string]func(*after){
		"pointer to zero": func(in *after) { in.Tip = new(0) },
		"no map entry":    func(in *after) { in.Tags = nil },
		"nested field":    func(in *after) { in.Lines = []withCurrency{{2, "JPY"}} },
		"promoted field":  func(in *after) { in.Amount = 2 },
		"time":            func(in *after) { in.At = start },
	} {
		other := same
		change(&other)
		equal(t, name, retrytype.CodeOf(onceReturning(a, other, 1)), retrytype.CodeKeyReused)
	}
}
