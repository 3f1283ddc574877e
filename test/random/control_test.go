package random

// These tests show that a rule which accepts a history still rejects the nearest one that does harm.

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

func TestOracle_AcceptsAnUnknownOutcomeOnlyWithAReason(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		api    feature
		result callResult
		window time.Duration
		died   bool // after a background claim
		want   bool
	}{
		"killed before it could store a rejection": {api: viaServe, result: callRejected, window: time.Hour, died: true, want: true},
		"lived to store a rejection":               {api: viaServe, result: callRejected, window: time.Hour},
		"killed in a claim that could only search": {api: viaServe, result: callRejected, died: true},

		"a handler's timeout behind the library's calls": {api: viaMiddleware, result: callOverloaded, want: true},
		"the library's timeout behind its own calls":     {api: viaStart, result: callOverloaded},
		"a handler's call that the library cut short":    {api: viaMiddleware, result: callCutShort},
	} {
		w := &world{}
		p := &provider{world: w, window: c.window}
		p.settings.sendsOnce = true
		v := view{
			job:    &job{api: c.api, provider: p},
			facts:  facts{calls: []call{{result: c.result}}},
			world:  w,
			record: admin.Request{ID: "op_1"},
		}
		if c.died {
			w.diedRecovering.Store(v.record.ID, true)
		}

		if got := v.hasReasonToBeUnknown(); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestOracle_AcceptsAFailureOnlyUntilItIsCalledAgain(t *testing.T) {
	t.Parallel()
	calledAgainAt := time.Unix(100, 0)
	before, after := calledAgainAt.Add(-time.Second), calledAgainAt.Add(time.Second)

	for name, c := range map[string]struct {
		told      response
		hadFailed bool
		want      bool
	}{
		"failed, before it was called again": {told: response{status: failed, sentAt: before}, hadFailed: true, want: true},
		"failed, after it was called again":  {told: response{status: failed, sentAt: after}, hadFailed: true},
		"failed, while it was unknown":       {told: response{status: failed, sentAt: before}},
		"succeeded, while it had failed":     {told: response{status: succeeded, sentAt: before}, hadFailed: true},
	} {
		again := &decision{Command: admin.Command{Kind: admin.CallAgain}, reopens: c.hadFailed, doneAt: calledAgainAt}
		canceledJob := view{
			job:    &job{},
			facts:  facts{decisions: []*decision{again}, responses: []response{c.told}},
			world:  &world{},
			record: admin.Request{State: retrytype.StateVoid},
		}

		if got := canceledJob.checkResponses() == nil; got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestOracle_AcceptsALostOutcomeOnlyFromAnUnawareCache(t *testing.T) {
	t.Parallel()
	cache := plan{keyStore: true}
	replay := response{status: succeeded, troubled: true}

	for name, c := range map[string]struct {
		plan                  plan
		told                  response
		formerPrimary, logged bool // the replica still uses the former primary, or has logged the loss
		calm                  bool // every replica has had time to notice the snapshot
		want                  bool
	}{
		"the snapshot is unnoticed": {plan: cache, told: replay, want: true},
		"the failover is unnoticed": {plan: cache, told: replay, calm: true, formerPrimary: true, want: true},
		"the loss is logged":        {plan: cache, told: replay, logged: true},
		"it must have been noticed": {plan: cache, told: replay, calm: true},
		"the record can be read":    {plan: cache, told: response{status: succeeded}},
		"another outcome":           {plan: cache, told: response{status: failed, troubled: true}},
		"strong claims":             {plan: plan{keyStore: true, strongClaims: true}, told: replay},
		"no key store":              {told: replay},
	} {
		w, j, r, current := &world{plan: c.plan}, &job{}, &replica{connection: &connection{}}, memory.New()
		j.note(func(f *facts) { f.lostOutcome = succeeded })
		w.lossUnnoticed.Store(!c.calm)

		r.connection.last.Store(&primary{database: current})
		if c.formerPrimary {
			r.connection.last.Store(&primary{database: memory.New()})
		}
		if c.logged {
			r.logger().Error("the database has lost commits", "evidence", "the counter went back")
		}

		if got := w.watchCache(j, r, current)(c.told); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

// The operator never learns that a queued "call again" is done, but its call shows that.
func TestOracle_RejectsAFailureAfterTheCallThatWasQueued(t *testing.T) {
	t.Parallel()
	queued := facts{
		decisions: []*decision{{at: time.Unix(100, 0), reopens: true}},
		calls:     []call{{began: time.Unix(90, 0)}, {began: time.Unix(110, 0)}},
	}

	for sentAt, want := range map[int64]bool{105: true, 115: false} {
		if got := queued.reopenedAfter(response{sentAt: time.Unix(sentAt, 0), at: time.Unix(sentAt, 0)}); got != want {
			t.Errorf("sent at %d: got %v, want %v", sentAt, got, want)
		}
	}
}

func TestOracle_RejectsAFailureFromBeforeTheCallThatFailed(t *testing.T) {
	t.Parallel()
	told := response{sentAt: time.Unix(70, 0), at: time.Unix(80, 0)}

	for firstCall, want := range map[int64]bool{
		75:  true,
		90:  false,
		110: true, // the job had failed without a call, as by expiring
	} {
		f := facts{decisions: []*decision{{at: time.Unix(100, 0), reopens: true}}, calls: []call{{began: time.Unix(firstCall, 0)}}}
		if got := f.reopenedAfter(told); got != want {
			t.Errorf("first call at %d: got %v, want %v", firstCall, got, want)
		}
	}
}
