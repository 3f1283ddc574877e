package scenarios

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// wantSameReply runs an operation whose first Commit fails, recovers it, and checks that both saw the same reply.
func wantSameReply[R any](t *testing.T, reply func() R, amount func(R) int) {
	a := apptest.NewApp(t)
	var saw []int
	op, err := retryproof.Define(a.Client, "pay", retryproof.Operation[store.DB, int, R, int]{
		Repeat: retryproof.Within(time.Hour),
		Call:   func(context.Context, string, int) (R, error) { return reply(), nil },
		Commit: func(ctx context.Context, tx store.DB, _ int, r R) (int, error) {
			n := amount(r)
			if saw = append(saw, n); len(saw) == 1 {
				return 0, apptest.ErrBoom
			}
			return n, apptest.Credit(ctx, tx, "ann", n)
		},
	})
	a.Must(err)
	_, _ = op.Do(t.Context(), apptest.Scope, 3000)
	a.Clock.Advance(time.Minute)
	a.WantFinished("recover:pay", 1)
	a.WantBalance("ann", saw[0])
}

func TestRecovery_CommitsUntypedReplyUnchanged(t *testing.T) {
	t.Parallel()
	wantSameReply(t, func() (m map[string]any) { _ = json.Unmarshal([]byte(`{"amount":3000}`), &m); return },
		func(m map[string]any) int { f, _ := m["amount"].(float64); return int(f) })
}

func TestRecovery_CommitsUnstoredReplyFields(t *testing.T) {
	t.Parallel()
	type R struct {
		ID     string
		Amount int `json:"-"`
	}
	wantSameReply(t, func() R { return R{"ch", 3000} }, func(r R) int { return r.Amount })
}

func TestRecovery_IgnoresReplyThatCommitModified(t *testing.T) {
	t.Parallel()
	type R struct{ Amount int }
	wantSameReply(t, func() *R { return &R{3000} }, func(r *R) int { r.Amount -= 100; return r.Amount })
}

func TestOperation_GivesEachFunctionItsOwnInput(t *testing.T) {
	t.Parallel()
	type In struct{ Lines []int }
	got := map[bool]int{}
	for _, crash := range []bool{false, true} {
		a := apptest.NewApp(t)
		op, err := retryproof.Define(a.Client, "pay", retryproof.Operation[store.DB, In, int, int]{
			Repeat: retryproof.Never(),
			Call: func(_ context.Context, _ string, in In) (int, error) {
				in.Lines[0] *= 100
				if crash {
					return 0, apptest.ErrBoom
				}
				return 1, nil
			},
			Lookup: func(context.Context, string, In) (int, error) { return 1, nil },
			Commit: func(_ context.Context, _ store.DB, in In, _ int) (int, error) {
				got[crash] = in.Lines[0]
				return 0, nil
			},
		})
		a.Must(err)
		_, _ = op.Do(t.Context(), apptest.Scope, In{[]int{30}})
		a.Clock.Advance(time.Minute)
		_, _ = a.Step("recover:pay")
	}
	apptest.Equal(t, "booked at first vs. in recovery", got[false], got[true])
}

func TestDefine_RejectsFieldsThatShareAName(t *testing.T) {
	t.Parallel()
	type Price struct{ Amount int }
	type Tip struct{ Amount int }
	type In struct {
		Price
		Tip
	}
	a := apptest.NewApp(t)
	_, err := retryproof.Define(a.Client, "pay", retryproof.Operation[store.DB, In, int, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, In) (int, error) { return 0, nil },
	})
	apptest.Equal(t, "code", retrytype.CodeOf(err), retrytype.CodeInvalid)
}

func acrossDeploy[A, B any](t *testing.T, in A, check func(B)) {
	a := apptest.NewApp(t)
	op, err := retryproof.Define(a.Client, "pay", retryproof.Operation[store.DB, A, int, int]{Repeat: retryproof.Within(time.Hour),
		Call: func(context.Context, string, A) (int, error) { return 0, apptest.ErrBoom }})
	a.Must(err)
	_, _ = op.Do(t.Context(), apptest.Scope, in)
	b := a.Replica()
	_, err = retryproof.Define(b.Client, "pay", retryproof.Operation[store.DB, B, int, int]{Repeat: retryproof.Within(time.Hour),
		Call: func(_ context.Context, _ string, in B) (int, error) { check(in); return 1, nil }})
	a.Must(err)
	a.Clock.Advance(time.Minute)
	_, _ = b.Step("recover:pay")
}

type binaryV1 struct{ Amount int }
type binaryV2 struct{ Cents int }

func (v binaryV1) MarshalBinary() ([]byte, error)  { return json.Marshal(v) }
func (v *binaryV1) UnmarshalBinary(d []byte) error { return json.Unmarshal(d, v) }
func (v binaryV2) MarshalBinary() ([]byte, error)  { return json.Marshal(v) }
func (v *binaryV2) UnmarshalBinary(d []byte) error { return json.Unmarshal(d, v) }

func TestRecovery_ChecksJSONFromBinaryMarshaler(t *testing.T) {
	t.Parallel()
	acrossDeploy(t, binaryV1{3000}, func(in binaryV2) { t.Errorf("v2 called the provider with %+v", in) })
}

func TestDefine_DetectsRenameAfterRetention(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	_ = u.DoWith(apptest.ErrBoom) // charged, unresolved
	b := u.Replica()
	calls := 0
	op, err := retryproof.Define(b.Client, "topup", retryproof.Operation[store.DB, int, int, int]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, int) (int, error) { calls++; return 1, nil }})
	b.Must(err)
	b.Clock.Advance(b.Config().Retention.Results + 16*time.Minute)
	_, _ = op.Do(t.Context(), apptest.Scope, 10)
	apptest.Equal(t, "second charges after "+b.Config().Retention.Results.String(), calls, 0)
}
