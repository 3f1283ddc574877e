package scenarios

import (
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
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/restore"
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
	*apptest.App
	op     *retryproof.Runner[store.DB, In, string, string]
	up     bool
	booked []In
}

func deploy[In any](a *apptest.App) *release[In] {
	r := &release[In]{App: a.Replica()}
	var err error
	r.op, err = retryproof.Define(r.Client, "charge", retryproof.Operation[store.DB, In, string, string]{
		Repeat: retryproof.Within(apptest.Month),
		Call: func(context.Context, string, In) (string, error) {
			if !r.up {
				return "", apptest.ErrBoom
			}
			return "ch_1", nil
		},
		Commit: func(_ context.Context, _ store.DB, in In, charge string) (string, error) {
			r.booked = append(r.booked, in)
			return charge, nil
		},
	})
	a.Must(err)
	return r
}

// recover runs a recovery attempt with a working provider, and returns the number of bookings.
func (r *release[In]) recover() int {
	r.up = true
	r.Clock.Advance(time.Hour)
	_, _ = r.Step("recover:charge")
	return len(r.booked)
}

func TestRecovery_NeverActsOnLossyInput(t *testing.T) {
	t.Parallel()
	a, in := apptest.NewApp(t), withCurrency{3000, "JPY"}
	writer := deploy[withCurrency](a)
	a.WantError(apptest.ErrOf(writer.op.Do(t.Context(), apptest.Scope, in)), retrytype.Unknown, retrytype.CodeUnknown)

	older := deploy[amountOnly](a)
	apptest.Equal(t, "bookings without the currency", older.recover(), 0)
	apptest.Equal(t, "bookings with a renamed amount", deploy[renamedAmount](a).recover(), 0)
	_, err := older.op.Get(t.Context(), writer.op.ID(apptest.Scope))
	apptest.Equal(t, "error names the field", err != nil && strings.Contains(err.Error(), "Currency"), true)

	if writer.recover() != 1 || writer.booked[0] != in {
		t.Errorf("the release that can read the input booked %v, want %v", writer.booked, in)
	}
}

func TestRecovery_DropsZeroAndRetiredFields(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	_, _ = deploy[withCurrency](a).op.Do(t.Context(), apptest.Scope, withCurrency{Amount: 3000})
	apptest.Equal(t, "bookings without a zero field", deploy[amountOnly](a).recover(), 1)

	a = apptest.NewApp(t)
	_, _ = deploy[withCurrency](a).op.Do(t.Context(), apptest.Scope, withCurrency{3000, "JPY"})
	apptest.Equal(t, "bookings with a retired field", deploy[retiredField](a).recover(), 1)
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
		a := apptest.NewApp(t)
		writer := deploy[optional](a)
		_, _ = writer.op.Do(t.Context(), apptest.Scope, in)
		apptest.Equal(t, name+": bookings without the field", deploy[amountOnly](a).recover(), 0)
		if writer.recover() != 1 || !reflect.DeepEqual(writer.booked[0], in) {
			t.Errorf("%s: the release that has the field booked %v, want %v", name, writer.booked, in)
		}
	}

	a := apptest.NewApp(t)
	_, _ = deploy[optional](a).op.Do(t.Context(), apptest.Scope, optional{Amount: 1})
	apptest.Equal(t, "bookings without nil and zero fields", deploy[amountOnly](a).recover(), 1)

	type discounted struct{ Discount *int }
	a = apptest.NewApp(t)
	_, _ = deploy[optional](a).op.Do(t.Context(), apptest.Scope, optional{Discount: new(0)})
	apptest.Equal(t, "bookings with only the explicit zero", deploy[discounted](a).recover(), 1)
}

func TestOnce_DoesNotReplayLossyResult(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	a.Must(apptest.OnceReturning(a, 1, amountOnly{3000}))
	a.WantError(apptest.OnceReturning(a, 1, renamedAmount{}), retrytype.Done, retrytype.CodeUnavailable)
	a.Must(apptest.OnceReturning(a, 1, withCurrency{}))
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

	a := apptest.NewApp(t)
	a.Must(apptest.OnceReturning(a, before{1, []amountOnly{{2}}, map[string]int{"a": 0}}, 1))
	same := after{amountOnly: amountOnly{1}, Lines: []withCurrency{{Amount: 2}}, Tags: map[string]int{"a": 0}}
	a.Must(apptest.OnceReturning(a, same, 1))

	for name, change := range map[string]func(*after){
		"pointer to zero": func(in *after) { in.Tip = new(0) },
		"no map entry":    func(in *after) { in.Tags = nil },
		"nested field":    func(in *after) { in.Lines = []withCurrency{{2, "JPY"}} },
		"promoted field":  func(in *after) { in.Amount = 2 },
		"time":            func(in *after) { in.At = apptest.Epoch },
	} {
		other := same
		change(&other)
		apptest.Equal(t, name, retrytype.CodeOf(apptest.OnceReturning(a, other, 1)), retrytype.CodeKeyReused)
	}
}

func TestRecovery_HandsUnreadableRecordToAnotherRelease(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	newer, older := deploy[withCurrency](a), deploy[amountOnly](a)
	_, _ = newer.op.Do(t.Context(), apptest.Scope, withCurrency{3000, "JPY"})

	for range 100 {
		a.Clock.Advance(time.Second)
		older.WantFinished("recover:charge", 0)
	}
	unknown, err := admin.New(older.Client).Unknown(t.Context(), admin.Filter{})
	a.Must(err)
	if got := unknown.Items[0]; got.Attempts > 11 || !strings.Contains(got.LastError, "Currency") {
		t.Errorf("got %d attempts in 100 s and the error %q, want a backoff and the field's name", got.Attempts, got.LastError)
	}
	apptest.Idle(15*time.Minute, older.App)
	older.WantEvent("operation stuck")

	newer.up = true
	a.Clock.Advance(30 * time.Second)
	newer.WantFinished("recover:charge", 1)
}

func TestDefine_UndeclaredChangeNeverCallsAgain(t *testing.T) {
	t.Parallel()
	type operation = retryproof.Operation[store.DB, int, int, int]
	a, calls := apptest.NewApp(t), 0
	_, _ = apptest.Counted(a, "charge", &calls, operation{}).Do(t.Context(), apptest.Scope, 1)

	for i, op := range []operation{{}, {KeyFormat: retrytype.KeyUUID}} {
		name := []string{"pay", "charge"}[i]
		b := a.Replica()
		runner := apptest.Counted(b, name, &calls, op)
		b.WantError(apptest.ErrOf(runner.Do(t.Context(), apptest.Scope, 1)), retrytype.Unknown, retrytype.CodeUnavailable)
		b.WantError(apptest.ErrOf(b.Step("recover:"+name)), retrytype.Unknown, retrytype.CodeUnavailable)
		_, _, err := runner.Void(t.Context(), apptest.Scope)
		b.WantError(err, retrytype.Unknown, retrytype.CodeUnavailable)
	}
	apptest.Equal(t, "calls", calls, 1)

	b := a.Replica()
	lookup := func(context.Context, string, int) (int, error) { return 7, nil }
	renamed := apptest.Counted(b, "pay", &calls, operation{RenamedFrom: "charge", Lookup: lookup})
	b.WantStep("lookups:pay", 1)
	b.WantFinished("recover:pay", 1)
	if got, err := renamed.Do(t.Context(), apptest.Scope, 1); got != 7 || err != nil || calls != 1 {
		t.Errorf("after a declared rename: got %d, %v and %d calls, want the first call's result", got, err, calls)
	}
}

func TestDefine_RemovedOperationReportsUnfinishedWork(t *testing.T) {
	t.Parallel()
	u := apptest.NewUnknown(t)
	b := u.Replica()

	b.WantStep("prune", 0)
	u.WantConflicts(0)
	apptest.Idle(6*time.Minute, b)
	apptest.Equal(t, "conflicts", b.Stats().Conflicts, 1)
}

func TestDefine_UnrelatedCannotStrandWork(t *testing.T) {
	t.Parallel()
	replace := func(a *apptest.App) error {
		b := a.Replica(func(c *retryproof.Config) { c.Unrelated = []string{"operation top-up"} })
		apptest.Counted(b, "email", new(1), apptest.IntOperation{})
		return restore.Checked(t.Context(), b.Client)
	}

	u := apptest.NewUnknown(t)
	u.WantStep("manifest", 0)
	u.WantUnsafe(replace(u.App), `RenamedFrom: "top-up"`)
	u.Clock.Advance(time.Hour)
	u.WantUnsafe(replace(u.App), `RenamedFrom: "top-up"`)

	drained := apptest.NewApp(t)
	drained.Must(apptest.NewTopUp(drained).Do())
	drained.Must(replace(drained))
}

type tenantKey struct{}

func TestOperation_ContextIsTheSameOnEveryPath(t *testing.T) {
	t.Parallel()
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	a, seen := apptest.NewApp(t), map[string]int{}
	see := func(ctx context.Context) {
		trace := map[string]string{}
		a.Config().Propagator.Inject(ctx, trace)
		seen[fmt.Sprint(ctx.Value(tenantKey{}), " ", trace["traceparent"])]++
	}

	op := a.Define("charge", retryproof.Operation[store.DB, int, int, int]{
		Repeat:    retryproof.Within(time.Hour),
		SendsOnce: true, // or Lookup would refute the failure, and Abort would not run
		Prepare:   func(ctx context.Context, _ store.DB, _ int) error { see(ctx); return nil },
		Call: func(ctx context.Context, _ string, in int) (int, error) {
			see(ctx)
			return 0, []error{nil, apptest.ErrBoom, &retryproof.Failure{}}[in]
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
		a.Must(apptest.ErrOf(task.RunOnce(ctx)))
	}

	if want := map[string]int{"<nil> " + parent: 11}; !maps.Equal(seen, want) {
		t.Errorf("got the contexts %v, want %v", seen, want)
	}
}

func TestRecovery_NewWindowDoesNotRepeatOlderCalls(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ before, after time.Duration }{{0, apptest.Month}, {time.Minute, apptest.Month}, {apptest.Month, time.Minute}} {
		a, calls := apptest.NewApp(t), 0
		define := func(retryFor time.Duration) (*apptest.App, *retryproof.Runner[store.DB, int, int, int]) {
			b := a.Replica()
			op, err := retryproof.Define(b.Client, "charge", retryproof.Operation[store.DB, int, int, int]{
				Repeat: repeatFor(retryFor),
				Call:   func(context.Context, string, int) (int, error) { calls++; return 0, apptest.ErrBoom },
			})
			a.Must(err)
			return b, op
		}

		_, op := define(tt.before)
		a.WantError(apptest.ErrOf(op.Do(t.Context(), apptest.Scope, 1)), retrytype.Unknown, retrytype.CodeUnknown)

		a.Clock.Advance(time.Hour)
		b, _ := define(tt.after)
		_, _ = b.Step("recover:charge")
		apptest.Equal(t, fmt.Sprintf("calls after the window changed from %v to %v", tt.before, tt.after), calls, 1)
	}
}

func TestRecovery_NeverCommitsLossyReply(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	newer, err := retryproof.Define(a.Client, "charge", retryproof.Operation[store.DB, int, withCurrency, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, int) (withCurrency, error) { return withCurrency{3000, "JPY"}, nil },
		Commit: func(context.Context, store.DB, int, withCurrency) (int, error) { return 0, apptest.ErrBoom },
	})
	a.Must(err)
	a.WantError(apptest.ErrOf(newer.Do(t.Context(), apptest.Scope, 1)), retrytype.Unknown, retrytype.CodeUnknown)

	b := a.Replica()
	_, err = retryproof.Define(b.Client, "charge", retryproof.Operation[store.DB, int, amountOnly, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, int) (amountOnly, error) { return amountOnly{}, apptest.ErrBoom },
		Commit: func(context.Context, store.DB, int, amountOnly) (int, error) { return 0, nil },
	})
	a.Must(err)
	for range 20 {
		b.WantFinished("recover:charge", 0)
		b.Clock.Advance(time.Minute)
	}
	b.WantEvent("operation stuck")
}

func TestRelease_AdditionLongAfterRemovalStarts(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	deploy[withCurrency](a).WantStep("manifest", 0)
	apptest.Idle(6*time.Minute, a)

	b := a.Replica()
	apptest.Counted(b, "mail", new(1), apptest.IntOperation{})
	b.WantStep("manifest", 0)
}

// repeatFor returns the rule with a window, which may be zero.
func repeatFor(window time.Duration) retryproof.Repeat {
	if window == 0 {
		return retryproof.Never()
	}
	return retryproof.Within(window)
}

func TestStart_UnreadableInputStaysScheduled(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	newer, older := deploy[withCurrency](a), deploy[amountOnly](a)
	a.Must(newer.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := newer.op.Start(ctx, tx, apptest.Scope, withCurrency{3000, "JPY"})
		return err
	}))

	apptest.Equal(t, "booked by the older release", older.recover(), 0)
	record, err := newer.op.Get(t.Context(), newer.op.ID(apptest.Scope))
	a.Must(err)
	apptest.Equal(t, "state", record.State, retrytype.StateScheduled)
	apptest.Equal(t, "booked by the newer release", newer.recover(), 1)
}
