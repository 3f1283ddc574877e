package engine_test

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

var (
	start = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	scope = retrytype.Scope{Endpoint: "pay", Key: "k1"}
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func begin(owner string, now time.Time) engine.BeginParams {
	return engine.BeginParams{
		Scope:       scope,
		RecordID:    "op_1",
		Fingerprint: retrytype.FingerprintOf(),
		Owner:       owner,
		Now:         now,
		Until:       now.Add(time.Second),
	}
}

// begun returns records in which "a" holds a lease for one second.
func begun(t *testing.T) engine.Store {
	t.Helper()
	r := engine.Split(engine.Claims{DB: memory.New()}, &engine.Records{DB: memory.New(), Service: "shop", Name: "pay"})
	must(r.Begin(t.Context(), begin("a", start)))
	return r
}

func TestTakeOver_RequiresExpiredLeaseAndUnchangedOwners(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		pastMargin                  time.Duration
		claimFrom, recordFrom, want string
	}{{0, "a", "a", "a"}, {time.Microsecond, "a", "a", "b"}, {time.Hour, "a", "x", "a"}} {
		r := begun(t)
		for range 2 {
			got := must(r.TakeOver(t.Context(), engine.TakeOverParams{
				BeginParams: begin("b", start.Add(2*time.Second+test.pastMargin)),
				ClaimFrom:   test.claimFrom,
				RecordFrom:  test.recordFrom,
				Margin:      time.Second,
				Claim:       func(*engine.Record, time.Time) {},
			}))
			if got.Key.Owner != test.want || got.Record.Owner != test.want || got.Record.Tries > 1 {
				t.Errorf("%+v: got owners %s and %s after %d takeovers", test, got.Key.Owner, got.Record.Owner, got.Record.Tries)
			}
		}

		finish := engine.TransitionParams{ID: "op_1", From: []retrytype.State{engine.Pending}, To: engine.Succeeded, By: "a", Fenced: true}
		if moved := must(r.Transition(t.Context(), finish)).Moved; moved != (test.want == "a") {
			t.Errorf("%+v: the first owner's transition: got moved %v", test, moved)
		}
	}
}

func TestRelease_RequiresOwnerAndFencesLateBegin(t *testing.T) {
	t.Parallel()
	r := begun(t)
	for _, owner := range []string{"b", "a", "a"} {
		release := engine.ReleaseParams{Scope: scope, RecordID: "op_1", Owner: owner, Now: start, Until: start.Add(time.Hour)}
		if gone := must(r.Release(t.Context(), release)); gone != (owner == "a") {
			t.Errorf("release by %s: got %v", owner, gone)
		}
	}

	for _, owner := range []string{"a", "earlier"} {
		if got := must(r.Begin(t.Context(), begin(owner, start))); got.Record.State != engine.Released || got.Key.State != engine.ClaimReleased {
			t.Errorf("late Begin of %s: got %v, want only the tombstone", owner, got)
		}
	}
}

func TestComplete_RequiresOwnerAndKeepsFirstResponse(t *testing.T) {
	t.Parallel()
	r := begun(t)
	for _, test := range []struct {
		owner, body string
		want        bool
	}{{"b", "x", false}, {"a", "x", true}, {"a", "y", false}, {"a", "x", true}} {
		response := &engine.Response{State: engine.Succeeded, Body: []byte(test.body)}
		if got := must(r.Complete(t.Context(), engine.Completion{Scope: scope, Owner: test.owner, Response: response})); got != test.want {
			t.Errorf("%+v: got %v", test, got)
		}
	}
}

// After a second release, the takeover that the first one allowed must no longer insert the record.
func TestTakeOver_OfReleasedKeyRequiresSameRelease(t *testing.T) {
	t.Parallel()
	r := engine.Split(engine.NoKeys{}, &engine.Records{DB: memory.New(), Service: "shop", Name: "pay"})
	release := func(owner string) {
		must(r.Release(t.Context(), engine.ReleaseParams{Scope: scope, RecordID: "op_1", Owner: owner, Until: start.Add(time.Hour)}))
	}
	takeOver := func() retrytype.State {
		params := engine.TakeOverParams{BeginParams: begin("b", start), RecordFrom: "a", Insert: true, Claim: func(*engine.Record, time.Time) {}}
		return must(r.TakeOver(t.Context(), params)).Record.State
	}

	release("a")
	if got := takeOver(); got != engine.Pending {
		t.Errorf("takeover: got %s, want PENDING", got)
	}
	release("b")
	if got := takeOver(); got != engine.Released {
		t.Errorf("delayed copy of the takeover: got %s, want RELEASED", got)
	}
}
