package effect_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
)

// slowCommits is a store whose first writes of a claim have no answer and are committed
// when the test says so.
type slowCommits struct {
	effect.Store
	lose    int
	pending []func()
}

func (s *slowCommits) Begin(ctx context.Context, b effect.BeginParams) (effect.Seen, error) {
	if s.lose == 0 {
		return s.Store.Begin(ctx, b)
	}
	s.lose--
	s.pending = append(s.pending, func() { _, _ = s.Store.Begin(context.Background(), b) })
	return effect.Seen{}, errLost
}

func (s *slowCommits) land() {
	for _, commit := range s.pending {
		commit()
	}
	s.pending = nil
}

// toldNothingRan reports an error from which a caller would learn that nothing ran.
func toldNothingRan(err error) bool {
	return retryproof.OutcomeOf(err) == retryproof.NotDone || strings.Contains(err.Error(), "nothing ran")
}

// case 57
func TestAClaimThatIsCommittedAfterTheEngineGaveUpRunsOnceAndNobodyWasToldNo(t *testing.T) {
	for _, rerun := range reruns {
		t.Run(fmt.Sprint("rerun", rerun), func(t *testing.T) {
			l := newLab(t)
			slow := &slowCommits{Store: l.store, lose: 5}
			e := l.engineOn(slow, rerun)
			if _, _, err := e.Begin(context.Background(), request()); err == nil || toldNothingRan(err) {
				t.Fatalf("got %v, want that it is not known yet", err)
			}
			slow.land()
			l.wantGuard("") // its owner is fenced …
			_, a := l.begin(e, request(), effect.Run)
			l.finish(a, "paid", effect.Replay) // … and the name is not
			l.wantClaim("paid")
		})
	}
}

// case 57: the claim is locked by its own commit, so that nobody can fence the owner.
func TestAClaimThatNobodyCanTakeBackIsRunByTheNextRepeat(t *testing.T) {
	l := newLab(t)
	slow := &slowCommits{Store: l.store, lose: 5}
	l.store.failBefore("Release", slices.Repeat([]error{errLocked}, 5)...)
	e := l.engineOn(slow, effect.RerunPending)
	if _, _, err := e.Begin(context.Background(), request()); err == nil || toldNothingRan(err) {
		t.Fatalf("got %v, want that it is not known yet", err)
	}
	slow.land()
	l.begin(e, request(), effect.Busy)
	l.at(6.1)
	_, a := l.begin(e, request(), effect.Run)
	l.finish(a, "paid", effect.Replay)
}

// case 57: the second request saw for itself that nothing was done, and knows nothing of
// the first one's commit.
func TestNothingRanIsStillTrueWhenAnEarlierCommitLands(t *testing.T) {
	for _, rerun := range reruns {
		t.Run(fmt.Sprint("rerun", rerun), func(t *testing.T) {
			l := newLab(t)
			slow := &slowCommits{Store: l.store, lose: 5}
			l.store.failBefore("Release", errAway) // the first owner is not fenced either
			e := l.engineOn(slow, rerun)
			_, _, err := e.Begin(context.Background(), request())
			if err == nil || toldNothingRan(err) {
				t.Fatalf("got %v, want that it is not known yet", err)
			}
			for range 2 {
				_, err = e.Do(context.Background(), request(), func(context.Context, *effect.Attempt) (effect.Finish, error) {
					return effect.Finish{}, errAway
				})
				if !toldNothingRan(err) {
					t.Fatalf("got %v, want that nothing ran", err)
				}
			}
			slow.land()
			l.wantGuard("")
			_, a := l.begin(e, request(), effect.Run)
			l.finish(a, "paid", effect.Replay)
		})
	}
}

// case 57: a run that did nothing, and a release that is not confirmed, or that an earlier
// write may outlast.
func TestARunThatDidNothingIsUnknownWhileARecordMayStand(t *testing.T) {
	for name, prepare := range map[string]func(*lab, *slowCommits){
		"the release has no answer": func(l *lab, _ *slowCommits) { l.store.failBefore("Release", slices.Repeat([]error{errLost}, 5)...) },
		"the claim had no answer":   func(_ *lab, s *slowCommits) { s.lose = 1 },
		"the store is away by then": func(l *lab, _ *slowCommits) { l.store.failBefore("Release", errAway) },
		"the records are read-only": func(l *lab, _ *slowCommits) {
			l.store.failBefore("Release", retryproof.Reject(retryproof.CodeReadOnly, "read-only", nil))
		},
		"the records stay locked up": func(l *lab, _ *slowCommits) { l.store.failBefore("Release", slices.Repeat([]error{errLocked}, 5)...) },
	} {
		t.Run(name, func(t *testing.T) {
			l := newLab(t)
			slow := &slowCommits{Store: l.store}
			prepare(l, slow)
			_, err := l.engineOn(slow, effect.RerunPending).Do(context.Background(), request(), func(context.Context, *effect.Attempt) (effect.Finish, error) {
				return effect.Finish{}, errAway
			})
			if retryproof.OutcomeOf(err) != retryproof.Unknown {
				t.Errorf("got %v, want unknown", err)
			}
		})
	}
}

// case 97: all defaults, a run of 7.5 s and a repeat at 6.5 s.
func TestALateFinishSettlesWhatWasGivenUpMeanwhile(t *testing.T) {
	l := newLab(t)
	e := l.engine(effect.RerunNever)
	_, a := l.begin(e, request(), effect.Run)
	l.at(6.5)
	l.begin(e, request(), effect.NotFinal)
	l.wantGuard(effect.Unknown)
	l.at(7)
	if _, mine, err := e.Lease(context.Background(), *l.look().Guard, "r1", 0); !mine || err != nil { // asks, and does not run it
		t.Fatalf("got %v, %v, want the lease", mine, err)
	}
	l.at(7.5)
	l.finish(a, "paid", effect.Replay)
	if d, _ := l.begin(e, request(), effect.Replay); d.Response == nil || string(d.Response.Body) != "paid" {
		t.Errorf("got %+v, want the first run's answer", d.Response)
	}
}

// cases 18 and 97
func TestALateFinishIsRefusedWhenAnotherHasRunSince(t *testing.T) {
	l := newLab(t)
	e := l.engine(effect.RerunAlways)
	_, a := l.begin(e, request(), effect.Run)
	l.at(6.5)
	_, b := l.begin(e, request(), effect.Run)
	if _, err := b.Unknown(context.Background()); err != nil {
		t.Fatal(err)
	}
	l.finish(a, "the first", effect.Busy)
	l.finish(b, "the second", effect.Replay)
}
