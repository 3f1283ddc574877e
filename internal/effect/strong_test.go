package effect_test

import (
	"context"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/store/memory"
)

// regions are two Regions with one key store. Nothing that one records arrives in the other.
type regions struct {
	*lab
	keys   *twoStores
	r1, r2 *effect.Engine
	copies [2]*memory.Store
}

func newRegions(t *testing.T, rerun effect.Rerun) *regions {
	t.Helper()
	l := newLab(t)
	r := &regions{lab: l, keys: &twoStores{Keys: effect.In(l.memory)}, copies: [2]*memory.Store{memory.New(), memory.New()}}
	r.r1 = l.engineOn(effect.Strong(r.keys, effect.In(r.copies[0])), rerun)
	r.r2 = l.engineOn(effect.Strong(r.keys, effect.In(r.copies[1])), rerun)
	return r
}

// recorded is the state of the guard in each Region.
func (r *regions) recorded(want1, want2 effect.State) {
	r.t.Helper()
	for i, want := range []effect.State{want1, want2} {
		g, err := effect.In(r.copies[i]).LookGuard(context.Background(), effect.GetParams{GuardID: pay})
		if err != nil {
			r.t.Fatal(err)
		}
		got := effect.State("")
		if g != nil {
			got = g.State
		}
		if got != want {
			r.t.Errorf("the guard in R%d: got %q, want %q", i+1, got, want)
		}
	}
}

// F2-strong
func TestOfTwoRegionsOneRunsThoughNeitherSeesTheOthersGuard(t *testing.T) {
	r := newRegions(t, effect.RerunPending)
	_, a := r.begin(r.r1, request(), effect.Run)
	r.at(0.45)
	r.begin(r.r2, request(), effect.Busy)
	r.finish(a, "paid", effect.Replay)
	if d, _ := r.begin(r.r2, request(), effect.Replay); string(d.Response.Body) != "paid" {
		t.Errorf("got %v, want the answer of the other Region", d.Response)
	}
	r.recorded(effect.Succeeded, "")
}

func TestOwnerThatAnotherRegionTookOverFromRecordsNothing(t *testing.T) {
	r := newRegions(t, effect.RerunPending)
	_, a := r.begin(r.r1, request(), effect.Run)
	r.at(6.03) // lease and margin are over, and R1's guard has not come
	_, b := r.begin(r.r2, request(), effect.Run)
	r.finish(a, "from the zombie", effect.Busy)
	if gone, err := a.Release(context.Background()); gone || err != nil {
		t.Errorf("Release: got %v, %v, want nothing released", gone, err)
	}
	r.recorded(effect.Pending, effect.Pending)
	r.finish(b, "paid", effect.Replay)
	r.recorded(effect.Pending, effect.Succeeded) // a resolver's
	if d, _ := r.begin(r.r1, request(), effect.Replay); string(d.Response.Body) != "paid" {
		t.Errorf("got %v, want the answer of the other Region", d.Response)
	}
}

func TestUnknownOutcomeOfAnotherRegionIsLeftAloneUntilItsGuardMustHaveCome(t *testing.T) {
	r := newRegions(t, effect.RerunPending)
	_, a := r.begin(r.r1, request(), effect.Run)
	if d, err := a.Unknown(context.Background()); err != nil || d.Verdict != effect.NotFinal {
		t.Fatalf("got %v, %v, want it not final", d.Verdict, err)
	}
	r.begin(r.r2, request(), effect.Busy)
	r.at(6.03)
	r.begin(r.r2, request(), effect.Run) // R1 is lost
}

// key-store-down, where the key store decides
func TestWithoutTheSharedKeyStoreNothingRunsAndNothingIsLeft(t *testing.T) {
	for name, cause := range map[string]error{"away": errAway, "cut": errLost} {
		t.Run(name, func(t *testing.T) {
			r := newRegions(t, effect.RerunPending)
			r.keys.keysErr = cause
			for _, e := range []*effect.Engine{r.r1, r.r2} {
				_, a, err := e.Begin(context.Background(), request())
				if code := retryproof.CodeOf(err); a != nil || code != retryproof.CodeUnavailable && code != retryproof.CodeUnknown {
					t.Errorf("got the attempt %v and %v, want none: unavailable or unknown", a, err)
				}
				if _, err := e.Resolve(context.Background(), effect.Request{Scope: scope}); err == nil {
					t.Error("the question: got an answer, want none")
				}
			}
			r.recorded("", "")
			r.keys.keysErr = nil
			_, a := r.begin(r.r2, request(), effect.Run)
			r.keys.keysErr = cause
			if _, err := a.Finish(context.Background(), succeeded("paid")); retryproof.OutcomeOf(err) != retryproof.Unknown || err == nil {
				t.Errorf("Finish: got %v, want unknown", err)
			}
			r.recorded("", effect.Pending)
			r.keys.keysErr = nil
			r.begin(r.r1, request(), effect.Busy)
			r.finish(a, "paid", effect.Replay)
		})
	}
}

func TestQuestionVoidsNoKeyThatAnotherRegionRuns(t *testing.T) {
	r := newRegions(t, effect.RerunPending)
	asks := func(e *effect.Engine, want effect.Verdict) {
		t.Helper()
		if d, err := e.Resolve(context.Background(), effect.Request{Scope: scope}); err != nil || d.Verdict != want {
			t.Errorf("got %v, %v, want %v", d.Verdict, err, want)
		}
	}
	_, a := r.begin(r.r1, request(), effect.Run)
	asks(r.r2, effect.Busy)
	if gone, err := a.Release(context.Background()); !gone || err != nil {
		t.Fatalf("got %v, %v, want the key free", gone, err)
	}
	asks(r.r2, effect.Voided)
	r.begin(r.r1, request(), effect.Voided)
	r.recorded("", effect.Void)
}

func TestTakenOverGuardThatIsRefusedGivesTheClaimBack(t *testing.T) {
	l := newLab(t)
	stores, _ := split(l)
	e := l.engineOn(effect.Strong(stores, stores), effect.RerunPending)
	l.begin(e, request(), effect.Run) // and crashes
	l.at(6.03)
	stores.adoptErr = errAway
	if _, _, err := e.Begin(context.Background(), request()); retryproof.CodeOf(err) != retryproof.CodeUnavailable {
		t.Errorf("got %v, want unavailable", err)
	}
	l.wantClaim("none")
	stores.adoptErr = nil
	_, a := l.begin(e, request(), effect.Run)
	l.finish(a, "paid", effect.Replay)
}
