package saga_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/retrytype"
)

// shop is a two-step saga with scripted outcomes.
type shop struct {
	seat, psp *callee
	// charge and refund, if set, supply the errors of those calls.
	charge, refund func(c saga.Call) error
	// before, if set, can fail a call before it reaches the provider.
	before func(c saga.Call) error
}

func newShop() *shop { return &shop{seat: newCallee(), psp: newCallee()} }

func (s *shop) definition() saga.Definition {
	arrives := func(c saga.Call) error {
		if s.before != nil {
			return s.before(c)
		}
		return nil
	}

	return saga.Definition{Name: "order", Steps: []saga.Step{
		{
			Name: "seat",
			Action: func(_ context.Context, c saga.Call) ([]byte, error) {
				return []byte(s.seat.do(c.Key, "held", 1)), arrives(c)
			},
			Cancel: func(_ context.Context, c saga.Call) ([]byte, error) {
				if s.seat.outcomes[nameOf(c.OriginalKey)] != "" {
					s.seat.do(c.Key, "held", -1)
				}
				return nil, arrives(c)
			},
		},
		{
			Name:       "charge",
			CancelName: "refund",
			Action: func(_ context.Context, c saga.Call) ([]byte, error) {
				if err := arrives(c); err != nil {
					return nil, err
				}
				id := s.psp.do(c.Key, "charged", 3000)
				if s.charge != nil {
					return nil, s.charge(c)
				}
				return []byte(id), nil
			},
			Cancel: func(_ context.Context, c saga.Call) ([]byte, error) {
				if s.refund != nil {
					if err := s.refund(c); err != nil {
						return nil, err
					}
				}
				if s.psp.outcomes[nameOf(c.OriginalKey)] != "" {
					s.psp.do(c.Key, "charged", -3000)
				}
				return nil, nil
			},
		},
	}}
}

func unknown(string) error { return errors.New("timeout") }

func declined() error {
	return &retryproof.Failure{Code: "card-declined", Message: "the card was declined"}
}

func TestRunner_CompletesSuccessfulSaga(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	r := l.runner(s.definition())
	check(t, "the state at the start", l.start(r, "order", "o_1").State, saga.Running)
	check(t, "a state that is not final", l.read("o_1").State.Final(), false)
	n, err := r.RunOnce(t.Context())
	if n != 1 || err != nil {
		t.Errorf("got %d, %v, want 1 saga", n, err)
	}

	rec := l.read("o_1")
	check(t, "the state", rec.State, saga.Completed)
	check(t, "the log", strings.Join(keysOf(rec), " "), "o_1:seat=DONE o_1:charge=DONE")
	check(t, "the owner", rec.Owner, "")
	if n, err := r.RunOnce(t.Context()); n != 0 || err != nil {
		t.Errorf("after the end: got %d, %v, want nothing to do", n, err)
	}
}

func TestStart_IsIdempotentAndValidates(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	other := s.definition()
	other.Name = "other"
	r := l.runner(s.definition(), other)
	first := l.start(r, "order", "o_1")
	l.settle("o_1", s.definition())
	check(t, "the state returned to a retry", l.start(r, "order", "o_1").State, saga.Completed)
	check(t, "its time of creation", l.start(r, "order", "o_1").CreatedAt, first.CreatedAt)
	for what, again := range map[string]saga.Start{ // order: independent
		"another input": {ID: "o_1", Name: "order", Input: []byte("12B")},
		"another kind":  {ID: "o_1", Name: "other", Input: []byte("12A")},
	} {
		_, err := r.Start(t.Context(), again)
		check(t, what, retrytype.CodeOf(err), retrytype.CodeKeyReused)
		check(t, what, retrytype.OutcomeOf(err), retrytype.NotDone)
	}

	for what, bad := range map[string]saga.Start{ // order: independent
		"no id":           {Name: "order"},
		"an unknown kind": {ID: "o_2", Name: "?"},
		"a large input":   {ID: "o_2", Name: "order", Input: make([]byte, saga.MaxInputBytes+1)},
		"too long":        {ID: retrytype.ID(strings.Repeat("o", retrytype.MaxIDBytes+1)), Name: "order"},
	} {
		_, err := r.Start(t.Context(), bad)
		check(t, what, retrytype.CodeOf(err), retrytype.CodeInvalid)
	}
}

func TestRunner_RejectionCompensatesStartedSteps(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	s.before = func(c saga.Call) error {
		if c.Step == "charge" {
			return declined()
		}
		return nil
	}

	r := l.runner(s.definition())
	l.start(r, "order", "o_1")
	rec, err := r.Advance(t.Context(), "o_1")
	if err != nil {
		t.Fatal(err)
	}

	check(t, "the state", rec.State, saga.Compensated)
	check(
		t,
		"the log",
		strings.Join(keysOf(rec), " "),
		"o_1:seat=DONE o_1:charge=REJECTED o_1:cancel:refund=DONE o_1:cancel:seat=DONE",
	)

	check(t, "the reason", rec.Reason, "step charge is REJECTED (card-declined): the card was declined")
	check(t, "held", s.seat.net["held"], 0)
	check(t, "charged", s.psp.net["charged"], 0)
}

func TestRunner_RetriesUnknownWithSameKey(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	s.charge = func(c saga.Call) error {
		if c.Attempt <= 5 {
			return unknown("")
		}
		return nil
	}

	l.start(l.runner(s.definition()), "order", "o_1")
	rec := l.settle("o_1", s.definition())
	check(t, "the state", rec.State, saga.Completed)
	check(t, "calls with the key", s.psp.count("o_1:charge"), 6)
	check(t, "charged", s.psp.net["charged"], 3000)
	check(t, "alerts", len(l.alarms), 1) // at attempt 3; attempt 6 succeeds
	check(t, "attempts at the alert", l.alarms[0].Entry.Attempts, 3)
}

func TestRunner_HonorsRetryAfter(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	s.before = func(c saga.Call) error {
		if c.Step == "charge" && c.Attempt == 1 {
			return &retrytype.Error{
				Outcome:    retrytype.NotDone,
				Code:       retrytype.CodeRateLimited,
				RetryAfter: 5 * time.Minute,
			}
		}
		return nil
	}

	r := l.runner(s.definition())
	l.start(r, "order", "o_1")
	check(t, "moved", first(l.once(r)), 1) // the seat
	rec := l.read("o_1")
	check(t, "NextAt", rec.NextAt, start.Add(5*time.Minute))
	check(t, "the owner", rec.Owner, "")
	l.clock.Advance(5*time.Minute - time.Microsecond)
	check(t, "moved early", first(l.once(r)), 0)
	l.clock.Advance(time.Microsecond)
	check(t, "moved", first(l.once(r)), 1)
	check(t, "the state", l.read("o_1").State, saga.Completed)
}

func first[A, B any](a A, _ B) A { return a }

func TestRunner_CompensatesAfterMaxAttempts(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	s.charge = func(saga.Call) error { return unknown("") } // the charge succeeds but its response is lost
	d := s.definition()
	d.Steps[1].MaxAttempts = 2
	l.start(l.runner(d), "order", "o_1")
	rec := l.settle("o_1", d)
	check(t, "the state", rec.State, saga.Compensated)
	check(t, "calls", s.psp.count("o_1:charge"), 2)
	check(t, "refunds", s.psp.count("o_1:cancel:refund"), 1)
	check(t, "charged", s.psp.net["charged"], 0)
	check(t, "held", s.seat.net["held"], 0)
}

func TestCall_ExposesEarlierResults(t *testing.T) {
	t.Parallel()
	l := newFixture(t)
	large := bytes.Repeat([]byte("x"), saga.MaxResultBytes+1)
	var got []string
	note := func(c saga.Call, step string) {
		r, ok := c.Result(step)
		got = append(got, string(r))
		if !ok {
			got[len(got)-1] = "-"
		}
	}

	d := saga.Definition{Name: "order", Steps: []saga.Step{
		{
			Name:   "a",
			Action: func(_ context.Context, c saga.Call) ([]byte, error) { note(c, "a"); return []byte("A"), nil },
			Cancel: func(_ context.Context, c saga.Call) ([]byte, error) { note(c, "a"); return nil, nil },
		},
		{Name: "b", Action: func(context.Context, saga.Call) ([]byte, error) { return large, nil }},
		{Name: "c", Action: func(_ context.Context, c saga.Call) ([]byte, error) {
			note(c, "a")
			note(c, "b")
			c.Input[0] = '!' // must not affect the stored input
			return nil, declined()
		}},
	}}

	l.start(l.runner(d), "order", "o_1")
	rec := l.settle("o_1", d)
	check(t, "the results", strings.Join(got, " "), "- A - A")
	check(t, "the input", string(rec.Input), "12A")
	b, _ := rec.Entry("b", false)
	check(t, "the large result is dropped", b.ResultDropped, true)
	check(t, "it was observed", slices.Contains(l.seen, "dropped b"), true)
}

func TestRunner_FencedOwnerChangesNothing(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	d := s.definition()
	other := l.runner(s.definition())
	overtaken := false
	d.Steps[0].Action = func(context.Context, saga.Call) ([]byte, error) {
		if !overtaken { // slower than the lease
			overtaken = true
			l.clock.Advance(31*time.Second + time.Microsecond)
			l.once(other)
		}
		return nil, declined()
	}

	r := l.runner(d)
	l.start(r, "order", "o_1")
	l.once(r)
	rec := l.read("o_1")
	check(t, "the state", rec.State, saga.Completed)
	check(t, "the late owner was fenced", slices.Contains(l.seen, "fenced"), true)
	e, _ := rec.Entry("seat", false)
	check(t, "attempts", e.Attempts, 2)
}

func TestRunner_TakesOverAfterLeaseAndClockSkew(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	d := s.definition()
	d.Steps[0].Action = func(context.Context, saga.Call) ([]byte, error) { die(); return nil, nil }
	r := l.runner(d)
	l.start(r, "order", "o_1")
	_, crashed := l.once(r)
	check(t, "crashed", crashed, true)
	r = l.runner(s.definition())
	l.clock.Advance(16 * time.Second)
	check(t, "moved at lease + margin", first(l.once(r)), 0)
	l.clock.Advance(time.Microsecond)
	check(t, "moved after it", first(l.once(r)), 1)
	check(t, "the interruption was seen", slices.Contains(l.seen, "interrupted seat"), true)
}

func TestRunner_StartsNoCallAfterCancel(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	ctx, stop := context.WithCancel(t.Context())
	d := s.definition()
	d.Steps[0].Action = func(ctx context.Context, _ saga.Call) ([]byte, error) { stop(); <-ctx.Done(); return nil, nil }
	r := l.runner(d)
	l.start(r, "order", "o_1")
	if n, err := r.RunOnce(ctx); n != 1 || err != nil {
		t.Errorf("got %d, %v, want 1, nil", n, err)
	}

	rec := l.read("o_1")
	check(t, "the log", strings.Join(keysOf(rec), " "), "o_1:seat=DONE")
	check(t, "the owner", rec.Owner, "")
	check(t, "charges", len(s.psp.calls), 0)
	l.once(l.runner(s.definition()))
	check(t, "the state", l.read("o_1").State, saga.Completed)
}

func TestRunner_AlertsOnIncompatibleLog(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	s.charge = func(saga.Call) error { return unknown("") }
	r := l.runner(s.definition())
	l.start(r, "order", "o_1")
	l.once(r)
	renamed := s.definition()
	renamed.Steps[1].Name = "pay"
	l.run(time.Hour, renamed)
	check(t, "alerts", len(l.alarms), 1)
	check(t, "the cause names the step", strings.Contains(l.alarms[0].Cause.Error(), `"charge"`), true)
	check(t, "the owner", l.read("o_1").Owner, "")
	s.charge = nil
	check(t, "the state under the right definition", l.settle("o_1", s.definition()).State, saga.Completed)
}

func TestCancel_StartsCompensation(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	s.charge = func(saga.Call) error { return unknown("") }
	r := l.runner(s.definition())
	l.start(r, "order", "o_1")
	l.once(r)
	rec, err := r.Cancel(t.Context(), "o_1", "the buyer left")
	if err != nil {
		t.Fatal(err)
	}

	check(t, "the state", rec.State, saga.Compensating)
	again, err := r.Cancel(t.Context(), "o_1", "again")
	if err != nil || again.Reason != "the buyer left" {
		t.Errorf("got %q, %v, want the first reason", again.Reason, err)
	}

	rec = l.settle("o_1", s.definition())
	check(t, "the state", rec.State, saga.Compensated)
	check(t, "charged", s.psp.net["charged"], 0)
	if _, err := r.Cancel(t.Context(), "o_1", "once more"); err != nil {
		t.Errorf("already compensated: got %v, want nil", err)
	}

	_, err = r.Cancel(t.Context(), "o_2", "?")
	check(t, "an unknown saga", retrytype.CodeOf(err), retrytype.CodeNotFound)
}

func TestCancel_RejectsWhenUndoIsImpossible(t *testing.T) {
	t.Parallel()
	l := newFixture(t)
	response := unknown("")
	d := saga.Definition{Name: "order", Steps: []saga.Step{
		{Name: "ship", Action: func(context.Context, saga.Call) ([]byte, error) { return nil, response }},
		{Name: "mail", Action: done},
	}}

	r := l.runner(d)
	l.start(r, "order", "o_1")
	l.once(r)
	_, err := r.Cancel(t.Context(), "o_1", "too late?")
	check(t, "in doubt", retrytype.CodeOf(err), retrytype.CodeInProgress)
	check(t, "the state", l.read("o_1").State, saga.Running)
	check(t, "the owner", l.read("o_1").Owner, "")
	response = nil
	l.settle("o_1", d)
	_, err = r.Cancel(t.Context(), "o_1", "too late")
	check(t, "completed", retrytype.CodeOf(err), retrytype.CodePermanent)
}

func TestCancel_RejectsLeasedSaga(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	d := s.definition()
	r := l.runner(d)
	var err error
	d.Steps[0].Action = func(ctx context.Context, _ saga.Call) ([]byte, error) {
		_, err = r.Cancel(ctx, "o_1", "now")
		return nil, nil
	}

	busy := l.runner(d)
	l.start(busy, "order", "o_1")
	l.once(busy)
	check(t, "while it runs", retrytype.CodeOf(err), retrytype.CodeInProgress)
	check(t, "the state", l.read("o_1").State, saga.Completed)
}

func TestAdvance_RespectsBackoff(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	s.charge = func(saga.Call) error { return unknown("") }
	r := l.runner(s.definition())
	l.start(r, "order", "o_1")
	for range 3 {
		if rec, err := r.Advance(t.Context(), "o_1"); err != nil || rec.State != saga.Running || rec.Owner != "" {
			t.Errorf("got %+v, %v, want a running, unleased saga", rec, err)
		}
	}

	check(t, "calls", s.psp.count("o_1:charge"), 1)
	_, err := r.Advance(t.Context(), "o_2")
	check(t, "an unknown saga", retrytype.CodeOf(err), retrytype.CodeNotFound)
}

func TestAlert_SurvivesCrashAndRecurs(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	s.charge = func(c saga.Call) error {
		if c.Attempt == 3 { // crash during the attempt that triggers the alert
			die()
		}
		if c.Attempt == 13 {
			return nil
		}
		return unknown("")
	}

	l.start(l.runner(s.definition()), "order", "o_1")
	l.settle("o_1", s.definition())
	var at []int
	for _, a := range l.alarms {
		at = append(at, a.Entry.Attempts)
	}

	if !slices.Equal(at, []int{3, 6, 12}) {
		t.Errorf("alerted at attempts %v, want 3, 6 and 12", at)
	}
}

func TestRunner_InnerErrorIsNotARejection(t *testing.T) {
	t.Parallel()
	declined := &core.Inner{Err: &retryproof.Failure{Code: "declined"}} // as Runner.Do returns it
	for _, inner := range []error{retrytype.CheckText("note", "\x00"), declined} {
		l := newFixture(t)
		r := l.runner(saga.Definition{Name: "order", Steps: []saga.Step{{
			Name: "charge",
			Action: func(context.Context, saga.Call) ([]byte, error) {
				return nil, fmt.Errorf("record the charge: %w", inner)
			},
		}}})

		l.start(r, "order", "o_1")
		l.once(r)
		entry, _ := l.read("o_1").Entry("charge", false)
		check(t, "state", entry.State, saga.Unknown)
	}
}
