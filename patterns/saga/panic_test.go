package saga_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/retrytype"
)

var errBroken = errors.New("the map is nil")

// The process survives, other sagas progress, and the call is retried with backoff and alerts.
func TestRunner_PanicIsUnknownOutcome(t *testing.T) {
	t.Parallel()
	for name, value := range map[string]any{ // order: independent
		"a string":        "the map is nil",
		"an error":        errBroken,
		"a NotDone error": &retryproof.Failure{Code: "card-declined", Message: "the map is nil"},
		"a Done error":    &retrytype.Error{Outcome: retrytype.Done, Message: "the map is nil"},
	} {
		for _, cancel := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				panicsUntilTheFourthTry(t, value, cancel)
			})
		}
	}
}

func panicsUntilTheFourthTry(t *testing.T, value any, cancel bool) {
	l, s := newFixture(t), newShop()
	broken := func(c saga.Call) error {
		if c.SagaID == "o_1" && c.Attempt < 4 {
			panic(value)
		}
		return nil
	}

	want, net, key := saga.Completed, int64(3000), "o_1:charge"
	if s.charge = broken; cancel {
		want, net, key = saga.Compensated, 0, "o_1:cancel:refund"
		s.charge, s.refund = func(c saga.Call) error {
			if c.SagaID == "o_1" {
				return declined()
			}
			return nil
		}, broken
	}

	r := l.runner(s.definition())
	l.start(r, "order", "o_1")
	l.start(r, "order", "o_2")
	if _, died := l.once(r); died {
		t.Fatal("the panic was not recovered")
	}

	check(t, "the other saga", l.read("o_2").State, saga.Completed)
	rec := l.read("o_1")
	e, _ := rec.Entry("charge", cancel)
	check(t, "the call", e.State, saga.Unknown)
	check(t, "its code", e.Code, retrytype.CodeUnknown)
	check(t, "the value in its message", strings.Contains(e.Message, "the call panicked: the map is nil"), true)
	check(t, "the owner", rec.Owner, "")
	check(t, "the backoff", rec.NextAt.After(l.clock.Now().Add(time.Second-time.Microsecond)), true)
	check(t, "the panic was observed", slices.Contains(l.seen, "panicked "+strings.TrimPrefix(key, "o_1:")), true)

	check(t, "alerts after the first attempt", len(l.alarms), 0)

	rec = l.settle("o_1", s.definition())
	check(t, "the state", rec.State, want)
	e, _ = rec.Entry("charge", cancel)
	check(t, "the key", e.Key, key)
	check(t, "attempts", e.Attempts, 4)
	check(t, "net", s.psp.net["charged"], net+3000)
	if len(l.alarms) != 1 {
		t.Fatalf("got %d alarms, want one at the third attempt", len(l.alarms))
	}

	if cause := l.alarms[0].Cause; !strings.Contains(cause.Error(), "panicsUntilTheFourthTry") {
		t.Errorf("got cause %v, want it to name the function that panicked", cause)
	}
}

func TestRunner_GoexitLeavesCallStarted(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	s.charge = func(c saga.Call) error {
		if c.Attempt == 1 {
			die()
		}
		return nil
	}

	r := l.runner(s.definition())
	l.start(r, "order", "o_1")
	_, died := l.once(r)
	check(t, "the goroutine exited", died, true)
	check(t, "the log", strings.Join(keysOf(l.read("o_1")), " "), "o_1:seat=DONE o_1:charge=STARTED")
	check(t, "it was seen as a panic", slices.Contains(l.seen, "panicked charge"), false)
	check(t, "the state", l.settle("o_1", s.definition()).State, saga.Completed)
}

// Compensation "refund" of pay_7 would share its key with step "refund" of pay_7:cancel.
func TestStart_RejectsKeySeparatorInID(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	r := l.runner(s.definition(), saga.Definition{
		Name:  "refund",
		Steps: []saga.Step{{Name: "refund", Action: done}},
	})

	for _, id := range []retrytype.ID{"pay_7:cancel", ":", "pay_7:", ":pay_7"} {
		_, err := r.Start(t.Context(), saga.Start{ID: id, Name: "refund"})
		check(t, string(id), retrytype.CodeOf(err), retrytype.CodeInvalid)
		check(t, string(id), retrytype.OutcomeOf(err), retrytype.NotDone)
		rec, err := r.Read(context.Background(), id)
		if rec != nil || err != nil {
			t.Errorf("%s: got %v, %v, want nothing stored", id, rec, err)
		}
	}

	bad := saga.Definition{
		Name:  "order",
		Steps: []saga.Step{{Name: "charge", Action: done, Cancel: done, CancelName: "a:b"}},
	}
	if bad.Validate() == nil {
		t.Error("':' in CancelName: got no error")
	}
}
