package engine

import (
	"testing"
	"time"
)

// This table is the specification of what counts as evidence. The lag is 60 seconds, and each history
// follows a call whose lease ended at second 10.
func TestEffect_FollowsEvidence(t *testing.T) {
	t.Parallel()
	at := func(second int) time.Time { return time.Date(2026, 1, 1, 0, 0, second, 0, time.UTC) }

	type event = func(*Record, *Facts)
	empty := func(second int) event {
		return func(rec *Record, facts *Facts) {
			rec.addSearch(search{at: at(second), empty: true})
			facts.EmptyAt = at(second)
		}
	}
	failed := func(second int) event {
		return func(rec *Record, facts *Facts) {
			rec.addSearch(search{at: at(second)})
			facts.EmptyAt = time.Time{}
		}
	}
	called := func(second int) event { return func(rec *Record, _ *Facts) { rec.addDoubt(at(second)) } }
	calling := func(second int) event { return func(rec *Record, _ *Facts) { rec.CallingUntil = at(second) } }
	lost := func(second int) event { return func(_ *Record, facts *Facts) { facts.LostUntil = at(second) } }
	claimed := func(rec *Record, facts *Facts) { rec.addLostDoubt(facts.LostUntil) }
	noEffect := func(rec *Record, _ *Facts) { rec.withdraw("first") }
	noSearchNow := func(_ *Record, facts *Facts) { facts.EmptyAt = time.Time{} }
	hung := func(rec *Record, facts *Facts) { rec.HungUntil = facts.EmptyAt.Add(time.Second) }
	pending := func(rec *Record, _ *Facts) { rec.addWait(at(20)) }
	replied := func(rec *Record, _ *Facts) { rec.saveReply(Succeeded, nil) }
	conflict := func(rec *Record, _ *Facts) { rec.Contested = true }
	listed := func(rec *Record, _ *Facts) { rec.addLostCall(at(0)) }

	tests := []struct {
		name    string
		history []event
		want    Effect
	}{
		{"the only call had no effect", []event{noEffect}, EffectNone},
		{"no call, but lost commits", []event{noEffect, lost(20)}, EffectPossible},
		{"no search", nil, EffectPossible},
		{"one search, however late", []event{empty(9000)}, EffectPossible},
		{"empty for less than the lag", []event{empty(20), empty(79)}, EffectPossible},
		{"empty for the lag", []event{empty(20), empty(80)}, EffectUnseen},
		{"only old searches", []event{empty(20), empty(80), noSearchNow}, EffectPossible},
		{"within the lag of the lease", []event{empty(2), empty(69)}, EffectPossible},
		{"a lag after the lease", []event{empty(2), empty(70)}, EffectUnseen},
		{"a failure restarts the lag", []event{empty(20), failed(30), empty(200), empty(259)}, EffectPossible},
		{"a lag after a failure", []event{failed(30), empty(200), empty(260)}, EffectUnseen},
		{"the latest search fails", []event{empty(20), empty(80), failed(90)}, EffectPossible},
		{"a call restarts the lag", []event{empty(20), called(30), empty(200)}, EffectPossible},
		{"an attempt may be calling", []event{empty(20), calling(150), empty(200)}, EffectPossible},
		{"a call ignores its timeout", []event{empty(20), empty(200), hung}, EffectPossible},
		{"searches from before a loss", []event{empty(20), lost(30), empty(200)}, EffectPossible},
		{"within the lag of a loss", []event{lost(100), claimed, empty(90), empty(159)}, EffectPossible},
		{"a lag after a loss", []event{lost(100), claimed, empty(90), claimed, empty(160)}, EffectUnseen},
		{"a second loss", []event{lost(30), claimed, empty(40), lost(50), claimed, empty(200)}, EffectPossible},
		{"the provider said pending", []event{pending, empty(20), empty(200)}, EffectAcknowledged},
		{"the provider has replied", []event{replied, empty(20), empty(200)}, EffectAcknowledged},
		{"there was a conflict", []event{conflict, empty(20), empty(200)}, EffectAcknowledged},
		{"a check has found the call", []event{noEffect, listed, empty(20), empty(200)}, EffectAcknowledged},
	}
	for _, test := range tests {
		rec := Record{FirstCallAt: at(0)}
		rec.count("first")
		rec.addDoubt(at(10))

		facts := Facts{Lag: time.Minute}
		for _, happen := range test.history {
			happen(&rec, &facts)
		}
		if got := rec.Effect(facts); got != test.want {
			t.Errorf("%s: the effect is %s, want %s", test.name, got, test.want)
		}
	}
}
