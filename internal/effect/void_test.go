package effect_test

import (
	"fmt"
	"testing"

	"github.com/retryproof/retryproof/internal/effect"
)

// case 14: "it never happened" stays true, whenever the original arrives.
func TestVoidedEffectIsRefusedForEver(t *testing.T) {
	r := newRecords(t)
	voided := "VOID R expires 100; VOID by R"
	r.is(r.begin("R", 0, void), voided)
	seen, err := r.Get(t.Context(), effect.GetParams{Scope: r.scope, GuardID: r.id, Now: at(0)})
	r.is(fmt.Sprintf("%q %q %v %v", seen.Key.Fingerprint, seen.Guard.Fingerprint, seen.Guard.CreatedAt.Equal(at(0)), err), `"" "" true <nil>`)
	r.is(r.begin("R", 5, void), voided) // a COMMIT without an answer is asked again
	r.is(r.begin("R2", 100, void), voided)
	for _, owner := range []string{"A1", "R"} {
		r.is(r.begin(owner, 1), voided)
		r.is(r.begin(owner, 100), voided)
		r.is(r.settle(owner, effect.Succeeded, 2, anybody, r.answers("R", "wrong", 999)), voided)
		r.is(r.settle(owner, effect.Void, 2, anybody), voided)
		r.is(r.takeOver("B", owner, 50, inserts), voided)
		r.is(r.takeOver("B", "", 50, asks), voided)
		r.is(r.complete(owner, "wrong", 999), false)
		r.is(r.release(owner, 3, 99), voided)
	}
	r.is(r.begin("R2", 100.5, void), "VOID R2 expires 200.5; VOID by R")
	r.is(r.begin("A1", 300), "IN_PROGRESS A1 until 305; VOID by R") // the key is free, the effect is not
	r.is(r.begin("R3", 301, void), "IN_PROGRESS A1 until 305; VOID by R")
	r.is(r.release("A1", 302, 0), "free; VOID by R")
	r.is(r.takeOver("B", "", 400), "free; VOID by R")
}

func TestVoidLeavesWhatMayHaveRun(t *testing.T) {
	for name, prepare := range map[string]func(r *records){
		"begun":      func(*records) {},
		"taken over": func(r *records) { r.takeOver("A2", "A1", 7) },
		"asked about": func(r *records) {
			r.settle("A1", effect.Unknown, 1, r.answers("A1", "", 999))
			r.takeOver("R", "", 2, asks)
		},
		"done":             func(r *records) { r.settle("A1", effect.Succeeded, 1, r.answers("A1", "paid", 999)) },
		"its claim is out": func(r *records) { r.settle("A1", effect.Failed, 1, r.answers("A1", "no", 8)) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRecords(t)
			r.begin("A1", 0)
			prepare(r)
			there := r.look(99)
			for _, owner := range []string{"V", "A1"} {
				r.is(r.begin(owner, 99, void), there)
			}
		})
	}
}

// A person vouches that it never ran.
func TestUnknownEffectMayBeVoided(t *testing.T) {
	r := newRecords(t)
	r.begin("A1", 0)
	r.settle("A1", effect.Unknown, 5, r.answers("A1", "", 100))
	voided := `COMPLETE A1 "never ran" until 5 expires 200; VOID by alice`
	r.is(r.settle("alice", effect.Void, 60, anybody, r.answers("A1", "never ran", 200),
		because(&effect.Evidence{Name: "verdict", Kind: effect.EvidenceVerdict})), "moved completed "+voided)
	r.is(r.settle("webhook", effect.Succeeded, 61, anybody), voided)
	r.is(r.begin("R", 62, void), voided)
	r.is(r.begin("B", 201), "IN_PROGRESS B until 206; VOID by alice")
}

// The halves of a store, as Split asks them.
func TestClaimAndGuardAreVoidedEachAlone(t *testing.T) {
	r := newRecords(t)
	ask := effect.BeginParams{Scope: r.scope, GuardID: r.id, Fingerprint: h1, Owner: "A1", Now: at(0), Until: at(5)}
	never := ask
	never.Owner, never.Void = "R", true
	record := func(b effect.BeginParams) string {
		g, err := r.RecordGuard(t.Context(), b)
		return r.told(0, showGuard(g)+": ", err)
	}
	claim := func(b effect.BeginParams) string {
		c, err := r.ClaimKey(t.Context(), b)
		return r.told(0, showClaim(c)+": ", err)
	}
	r.is(claim(ask), "IN_PROGRESS A1 until 5: IN_PROGRESS A1 until 5; nothing")
	r.is(r.begin("R", 0, void), "IN_PROGRESS A1 until 5; VOID by R") // an original that has claimed and not recorded
	r.is(record(ask), "VOID by R: IN_PROGRESS A1 until 5; VOID by R")
	r = r.of("K2")
	ask.Scope, ask.GuardID, never.Scope, never.GuardID = r.scope, r.id, r.scope, r.id
	r.is(record(never), "VOID by R: free; VOID by R")
	r.is(claim(never), "VOID R expires 5: VOID R expires 5; VOID by R")
	r.is(claim(ask), "VOID R expires 5: VOID R expires 5; VOID by R")
	ask.GuardID = "pay_other"
	r.is(record(ask), "invalid: VOID R expires 5; VOID by R")

	r = r.of("K4") // a claim alone, and a guard whose name a claim under another one does not change
	never.Scope, never.GuardID = r.scope, r.id
	r.is(claim(never), "VOID R expires 5: VOID R expires 5; nothing")
	r = r.of("K5")
	ask.Scope, never.Scope, never.GuardID = r.scope, r.scope, r.id
	record(never)
	r.is(claim(ask), "IN_PROGRESS A1 until 5: IN_PROGRESS A1 until 5; VOID by R")
	r.is(record(ask), "invalid: IN_PROGRESS A1 until 5; VOID by R")

	r = r.of("K3") // who has claimed and not recorded does so when it asks again
	ask.Scope, ask.GuardID = r.scope, r.id
	claim(ask)
	r.is(r.begin("A1", 0), "IN_PROGRESS A1 until 5; PENDING A1 until 5")
	out, err := r.TransitionGuard(t.Context(), effect.TransitionParams{ID: r.id, From: []effect.State{effect.Pending}, To: effect.Failed, By: "A1", Now: at(1), Complete: r.completion("A1", "no", 9)})
	r.is(r.told(0, fmt.Sprint(out.Moved, " "), err), "true IN_PROGRESS A1 until 5; FAILED by A1")
}

// Who names the guard of a scope otherwise than the first request did gets an error, not a second
// guard, and not the answer that it never will happen.
func TestScopeHasOneGuard(t *testing.T) {
	r := newRecords(t)
	r.begin("A1", 0)
	r.settle("A1", effect.Succeeded, 1, r.answers("A1", "paid", 100))
	other := *r
	other.id = "pay_other"
	r.is(other.begin("B", 50), `COMPLETE A1 "paid" until 5 expires 100; nothing`)
	r.is(other.takeOver("B", "A1", 50, inserts), `COMPLETE A1 "paid" until 5 expires 100; nothing`)
	r.is(other.begin("B", 50, void), `invalid: COMPLETE A1 "paid" until 5 expires 100; nothing`)
	for _, change := range []func(*effect.BeginParams){func(*effect.BeginParams) {}, void} {
		r.is(other.begin("B", 200, change), "invalid: free; nothing")
	}
	r.is(other.takeOver("B", "", 200, inserts), "invalid: free; nothing")
	r.is(other.takeOver("B", "", 200, inserts, asks), "invalid: free; nothing")
	r.is(r.begin("A2", 200), "IN_PROGRESS A2 until 205; SUCCEEDED by A1")

	free := r.of("K2") // a guard that is gone frees its scope, and the next one takes it
	free.begin("A1", 0)
	free.release("A1", 1, 0)
	other = *free
	other.id = "pay_other"
	r.is(other.begin("B", 1), "IN_PROGRESS B until 6; PENDING B until 6")
	other.complete("B", "", 2)
	r.is(other.release("B", 3, 0), "gone: free; nothing")
	r.is(free.begin("A3", 4), "IN_PROGRESS A3 until 9; PENDING A3 until 9")
}

// An effect that is one transaction has no guard, and its key one fate: who voids it first keeps it
// from committing, and who asks afterwards hears what was answered.
func TestWholeEffectIsRecordedWhenItIsDone(t *testing.T) {
	r := newRecords(t)
	whole := func(owner string, now float64, between func()) string {
		store := r.Whole()
		seen, err := store.Begin(t.Context(), effect.BeginParams{Scope: r.scope, GuardID: r.id, Fingerprint: h1, Owner: owner, Now: at(now), Until: at(now + 5)})
		told := showClaim(seen.Key) + "; " + showGuard(seen.Guard)
		if err != nil || seen.Guard == nil || seen.Guard.Owner != owner {
			return r.told(now, told+": ", err)
		}
		if seen.Guard.Installation != r.db.ID() || seen.Key == nil || seen.Key.Owner != owner {
			t.Errorf("got %+v, want both records of its ledger", seen)
		}
		between()
		out, err := store.Transition(t.Context(), effect.TransitionParams{ID: r.id, From: []effect.State{effect.Pending}, To: effect.Succeeded, By: owner, Fenced: true,
			Now: at(now), Complete: r.completion(owner, "done by "+owner, now+100)})
		return r.told(now, fmt.Sprint(out.Moved, out.Completed, ": "), err)
	}
	r.is(whole("A1", 0, func() { r.is(r.look(0), "free; nothing") }), `true true: COMPLETE A1 "done by A1" until 5 expires 100; nothing`)
	r.is(whole("A2", 1, nil), `COMPLETE A1 "done by A1" until 5 expires 100; nothing: COMPLETE A1 "done by A1" until 5 expires 100; nothing`)
	r.is(r.begin("V", 1, void), `COMPLETE A1 "done by A1" until 5 expires 100; nothing`)
	other := *r
	other.id = "pay_other"
	r.is(other.begin("V", 1, void), `invalid: COMPLETE A1 "done by A1" until 5 expires 100; nothing`)
	r.is(whole("A3", 101, func() {}), `true true: COMPLETE A3 "done by A3" until 106 expires 201; nothing`)

	r = r.of("voided meanwhile")
	r.is(whole("A1", 0, func() { r.begin("V", 0, void) }), "false false: VOID V expires 100; VOID by V")
	r.is(whole("A2", 1, nil), "VOID V expires 100; VOID by V: VOID V expires 100; VOID by V")
	r = r.of("done meanwhile")
	r.is(whole("A1", 0, func() { whole("A2", 0, func() {}) }), `false false: COMPLETE A2 "done by A2" until 5 expires 100; nothing`)
	r = r.of("recorded meanwhile")
	r.is(whole("A1", 0, func() {
		r.begin("A9", 0)
		r.settle("A9", effect.Unknown, 0)
		r.release("A9", 0, 0)
	}), "false false: free; UNKNOWN by A9 next 0")
	r = r.of("given back before")
	r.release("A0", 0, 100)
	r.is(whole("A1", 1, func() {}), `true true: COMPLETE A1 "done by A1" until 6 expires 101; nothing`)
	r = r.of("an effect with a guard")
	r.begin("A0", 0)
	r.is(whole("A1", 1, nil), "IN_PROGRESS A0 until 5; PENDING A0 until 5: IN_PROGRESS A0 until 5; PENDING A0 until 5")
	r.is(whole("A0", 0, func() {}), `true true: COMPLETE A0 "done by A0" until 5 expires 100; SUCCEEDED by A0`)
}
