package retryproof_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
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
		Repeat: retryproof.Within(month),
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

func TestRecovery_NeverDropsExplicitZero(t *testing.T) {
	t.Parallel()
	type line struct{ Taxed *bool }
	type optional struct {
		Amount   int
		Currency string
		Discount *int
		Limits   map[string]int
		Line     line
	}

	for name, in := range map[string]optional{
		"pointer":        {Discount: new(0)},
		"nested pointer": {Line: line{new(false)}},
		"map entry":      {Limits: map[string]int{"daily": 0}},
	} {
		a := newApp(t)
		writer := deploy[optional](a)
		_, _ = writer.op.Do(t.Context(), scope, in)
		equal(t, name+": bookings without the field", deploy[amountOnly](a).recover(), 0)
		if writer.recover() != 1 || !reflect.DeepEqual(writer.booked[0], in) {
			t.Errorf("%s: the release that has the field booked %v, want %v", name, writer.booked, in)
		}
	}

	a := newApp(t)
	_, _ = deploy[optional](a).op.Do(t.Context(), scope, optional{Amount: 1})
	equal(t, "bookings without nil and zero fields", deploy[amountOnly](a).recover(), 1)

	type discounted struct{ Discount *int }
	a = newApp(t)
	_, _ = deploy[optional](a).op.Do(t.Context(), scope, optional{Discount: new(0)})
	equal(t, "bookings with only the explicit zero", deploy[discounted](a).recover(), 1)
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

func TestRecovery_HandsUnreadableRecordToAnotherRelease(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	newer, older := deploy[withCurrency](a), deploy[amountOnly](a)
	_, _ = newer.op.Do(t.Context(), scope, withCurrency{3000, "JPY"})

	for range 100 {
		a.clock.Advance(time.Second)
		older.wantFinished("recover:charge", 0)
	}
	unknown, err := admin.New(older.Client).Unknown(t.Context(), admin.Filter{})
	a.must(err)
	if got := unknown.Items[0]; got.Attempts > 11 || !strings.Contains(got.LastError, "Currency") {
		t.Errorf("got %d attempts in 100 s and the error %q, want a backoff and the field's name", got.Attempts, got.LastError)
	}
	older.wantEvent("operation stuck")

	newer.up = true
	a.clock.Advance(30 * time.Second)
	newer.wantFinished("recover:charge", 1)
}

// counted defines an operation whose calls fail until the counter reaches two.
func counted(a *app, name string, calls *int, op retryproof.Operation[store.DB, int, int, int]) *retryproof.Runner[store.DB, int, int, int] {
	op.Call = func(context.Context, string, int) (int, error) {
		if *calls++; *calls == 1 {
			return 0, errBoom
		}
		return *calls, nil
	}
	op.Repeat = cmp.Or(op.Repeat, retryproof.Never())
	return a.define(name, op)
}

func TestDefine_UndeclaredChangeNeverCallsAgain(t *testing.T) {
	t.Parallel()
	type operation = retryproof.Operation[store.DB, int, int, int]
	a, calls := newApp(t), 0
	_, _ = counted(a, "charge", &calls, operation{}).Do(t.Context(), scope, 1)

	for i, op := range []operation{{}, {KeyFormat: retrytype.KeyUUID}} {
		name := []string{"pay", "charge"}[i]
		b := a.replica()
		runner := counted(b, name, &calls, op)
		b.wantError(errOf(runner.Do(t.Context(), scope, 1)), retrytype.Unknown, retrytype.CodeUnavailable)
		b.wantError(errOf(b.step("recover:"+name)), retrytype.Unknown, retrytype.CodeUnavailable)
		_, _, err := runner.Void(t.Context(), scope)
		b.wantError(err, retrytype.Unknown, retrytype.CodeUnavailable)
	}
	equal(t, "calls", calls, 1)

	b := a.replica()
	lookup := func(context.Context, string, int) (int, error) { return 7, nil }
	renamed := counted(b, "pay", &calls, operation{RenamedFrom: "charge", Lookup: lookup})
	b.wantStep("lookups:pay", 1)
	b.wantFinished("recover:pay", 1)
	if got, err := renamed.Do(t.Context(), scope, 1); got != 7 || err != nil || calls != 1 {
		t.Errorf("after a declared rename: got %d, %v and %d calls, want the first call's result", got, err, calls)
	}
}

func TestDefine_RemovedOperationReportsUnfinishedWork(t *testing.T) {
	t.Parallel()
	u := newUnknown(t)
	b := u.replica()

	b.wantStep("prune", 0)
	u.wantConflicts(0)
	idle(6*time.Minute, b)
	equal(t, "conflicts", b.stats().Conflicts, 1)
}

func TestDefine_UnrelatedCannotStrandWork(t *testing.T) {
	t.Parallel()
	replace := func(a *app) error {
		b := a.replica(func(c *retryproof.Config) { c.Unrelated = []string{"operation top-up"} })
		counted(b, "email", new(1), intOperation{})
		return b.Checked(t.Context())
	}

	u := newUnknown(t)
	u.wantStep("manifest", 0)
	u.wantUnsafe(replace(u.app), `RenamedFrom: "top-up"`)
	u.clock.Advance(time.Hour)
	u.wantUnsafe(replace(u.app), `RenamedFrom: "top-up"`)

	drained := newApp(t)
	drained.must(newTopUp(drained).do())
	drained.must(replace(drained))
}

type tenantKey struct{}

func TestOperation_ContextIsTheSameOnEveryPath(t *testing.T) {
	t.Parallel()
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	a, seen := newApp(t), map[string]int{}
	see := func(ctx context.Context) {
		trace := map[string]string{}
		a.Config().Propagator.Inject(ctx, trace)
		seen[fmt.Sprint(ctx.Value(tenantKey{}), " ", trace["traceparent"])]++
	}

	op := a.define("charge", retryproof.Operation[store.DB, int, int, int]{
		Repeat:    retryproof.Within(time.Hour),
		SendsOnce: true, // or Lookup would refute the failure, and Abort would not run
		Prepare:   func(ctx context.Context, _ store.DB, _ int) error { see(ctx); return nil },
		Call: func(ctx context.Context, _ string, in int) (int, error) {
			see(ctx)
			return 0, []error{nil, errBoom, &retryproof.Failure{}}[in]
		},
		Lookup: func(ctx context.Context, _ string, _ int) (int, error) { see(ctx); return 1, nil },
		Commit: func(ctx context.Context, _ store.DB, _, _ int) (int, error) { see(ctx); return 0, nil },
		Abort:  func(ctx context.Context, _ store.DB, _ int, _ *retryproof.Failure) error { see(ctx); return nil },
	})

	ctx := context.WithValue(t.Context(), tenantKey{}, "acme")
	request := a.Config().Propagator.Extract(ctx, map[string]string{"traceparent": parent})
	for in := range 3 {
		_, _ = op.Do(request, retrytype.Scope{Key: retrytype.Key(fmt.Sprint(in))}, in)
	}
	for _, task := range a.Tasks() {
		a.must(errOf(task.RunOnce(ctx)))
	}

	if want := map[string]int{"<nil> " + parent: 11}; !maps.Equal(seen, want) {
		t.Errorf("got the contexts %v, want %v", seen, want)
	}
}

func TestRecovery_NewWindowDoesNotRepeatOlderCalls(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ before, after time.Duration }{{0, month}, {time.Minute, month}, {month, time.Minute}} {
		a, calls := newApp(t), 0
		define := func(retryFor time.Duration) (*app, *retryproof.Runner[store.DB, int, int, int]) {
			b := a.replica()
			op, err := retryproof.Define(b.Client, "charge", retryproof.Operation[store.DB, int, int, int]{
				Repeat: repeatFor(retryFor),
				Call:   func(context.Context, string, int) (int, error) { calls++; return 0, errBoom },
			})
			a.must(err)
			return b, op
		}

		_, op := define(tt.before)
		a.wantError(errOf(op.Do(t.Context(), scope, 1)), retrytype.Unknown, retrytype.CodeUnknown)

		a.clock.Advance(time.Hour)
		b, _ := define(tt.after)
		_, _ = b.step("recover:charge")
		equal(t, fmt.Sprintf("calls after the window changed from %v to %v", tt.before, tt.after), calls, 1)
	}
}

func TestRecovery_NeverCommitsLossyReply(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	newer, err := retryproof.Define(a.Client, "charge", retryproof.Operation[store.DB, int, withCurrency, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, int) (withCurrency, error) { return withCurrency{3000, "JPY"}, nil },
		Commit: func(context.Context, store.DB, int, withCurrency) (int, error) { return 0, errBoom },
	})
	a.must(err)
	a.wantError(errOf(newer.Do(t.Context(), scope, 1)), retrytype.Unknown, retrytype.CodeUnknown)

	b := a.replica()
	_, err = retryproof.Define(b.Client, "charge", retryproof.Operation[store.DB, int, amountOnly, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, int) (amountOnly, error) { return amountOnly{}, errBoom },
		Commit: func(context.Context, store.DB, int, amountOnly) (int, error) { return 0, nil },
	})
	a.must(err)
	b.wantFinished("recover:charge", 0)
	b.wantEvent("operation stuck")
}
