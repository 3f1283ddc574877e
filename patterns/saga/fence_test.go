package saga_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// hookedDB calls before ahead of every write of a saga's progress and returns its error, if any.
// It calls leased, if set, after every lease.
type hookedDB struct {
	store.DB
	before func(op store.Op) error
	leased func()
}

func (h hookedDB) Update(ctx context.Context, op store.Op) error {
	if op.Name == "saga.save" {
		if err := h.before(op); err != nil {
			return err
		}
	}
	if op.Name == "saga.claim" && h.leased != nil {
		defer h.leased()
	}
	return h.DB.Update(ctx, op)
}

// The lease expires before the owner's first write, whose response may also be lost.
func TestRunner_FencedOwnerMakesNoCall(t *testing.T) {
	t.Parallel()
	lost := errors.New("no response")
	tests := map[string]struct {
		response error
		// meanwhile runs in another process.
		meanwhile func(l *fixture, other *saga.Runner)
		state     saga.State
	}{
		"completed elsewhere": {
			nil,
			func(l *fixture, other *saga.Runner) { l.once(other) },
			saga.Completed,
		},
		"completed elsewhere, response lost": {
			lost,
			func(l *fixture, other *saga.Runner) { l.once(other) },
			saga.Completed,
		},
		"leased elsewhere, response lost": {lost, func(l *fixture, _ *saga.Runner) {
			d := newShop().definition()
			d.Steps[0].Action = func(context.Context, saga.Call) ([]byte, error) { die(); return nil, nil }
			l.store = l.memory
			l.once(l.runner(d))
		}, saga.Running},
	}

	for name, test := range tests { // order: parallel
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, s := newFixture(t), newShop()
			other := l.runner(s.definition())
			saves, leases := 0, 0
			l.store = hookedDB{
				DB: l.store,
				before: func(store.Op) error {
					if saves++; saves > 1 {
						return nil
					}
					return test.response
				},
				leased: func() {
					if leases++; leases == 1 {
						l.clock.Advance(time.Hour)
						test.meanwhile(l, other)
					}
				},
			}

			d := s.definition()
			for i := range d.Steps {
				d.Steps[i].Action = func(context.Context, saga.Call) ([]byte, error) {
					t.Error("the fenced owner made a call")
					return nil, nil
				}
			}

			r := l.runner(d)
			l.start(r, "order", "o_1")
			if n, err := r.RunOnce(t.Context()); n != 1 || err != nil {
				t.Errorf("got %d, %v, want one attempt", n, err)
			}

			check(t, "fencing was observed", slices.Contains(l.seen, "fenced"), true)
			check(t, "the state", l.read("o_1").State, test.state)
		})
	}
}

// The runner finds that the write committed and continues under the same lease.
func TestRunner_ReadsBackUnacknowledgedWrite(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	saves := 0
	l.store = hookedDB{DB: l.memory, before: func(op store.Op) error {
		if saves++; saves != 1 {
			return nil
		}
		_ = l.memory.Update(t.Context(), op)
		return errors.New("no response")
	}}

	r := l.runner(s.definition())
	l.start(r, "order", "o_1")
	if n, err := r.RunOnce(t.Context()); n != 1 || err != nil {
		t.Errorf("got %d, %v, want 1, nil", n, err)
	}

	check(t, "the state", l.read("o_1").State, saga.Completed)
	check(t, "calls", s.seat.count("o_1:seat"), 1)
	check(t, "it was read back", slices.Index(l.seen, "read_back") < slices.Index(l.seen, "called seat"), true)
	rec, err := r.Read(t.Context(), "o_1")
	if err != nil || rec == nil || !rec.State.Final() {
		t.Errorf("got %v, %v, want the final saga", rec, err)
	}
}

func TestRunner_MakesNoCallWithoutLogging(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	unavailable := true
	l.store = hookedDB{DB: l.store, before: func(store.Op) error {
		if unavailable {
			return errors.New("no response")
		}
		return nil
	}}

	r := l.runner(s.definition())
	l.start(r, "order", "o_1")
	if _, err := r.RunOnce(t.Context()); err == nil {
		t.Error("got nil, want a store error")
	}

	check(t, "calls", len(s.seat.calls), 0)
	unavailable = false
	check(t, "the state", l.settle("o_1", s.definition()).State, saga.Completed)
	check(t, "calls of the seat", s.seat.count("o_1:seat"), 1)
}

// lostCommitDB commits the first update with the given name, calls meanwhile, and drops the
// acknowledgement. While down is set, updates fail with NotDone.
type lostCommitDB struct {
	store.DB
	name       string
	meanwhile  func()
	lost, down bool
}

func (db *lostCommitDB) Update(ctx context.Context, op store.Op) error {
	if db.down {
		return store.Unavailable(nil)
	}
	if err := db.DB.Update(ctx, op); err != nil || db.lost || op.Name != db.name {
		return err
	}

	db.lost = true
	db.meanwhile()
	return store.Unconfirmed(errors.New("connection reset"))
}

func TestStart_LostCommitThenOutageIsUnknown(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	db := &lostCommitDB{DB: l.memory, name: "saga.start"}
	db.meanwhile = func() { db.down = true }
	l.store = db

	_, err := l.runner(s.definition()).Start(t.Context(), saga.Start{ID: "o_1", Name: "order"})
	check(t, "the outcome", retrytype.OutcomeOf(err), retrytype.Unknown)

	// The saga does run, so NotDone would have been wrong.
	db.down = false
	check(t, "the state", l.settle("o_1", s.definition()).State, saga.Completed)
}

func TestCancel_LostCommitThenTakeoverSucceeds(t *testing.T) {
	t.Parallel()
	l, s := newFixture(t), newShop()
	other := l.runner(s.definition())
	l.start(other, "order", "o_1")
	l.store = &lostCommitDB{DB: l.memory, name: "saga.save", meanwhile: func() { l.once(other) }}

	rec, err := l.runner(s.definition()).Cancel(t.Context(), "o_1", "the buyer left")
	check(t, "the error", err, nil)
	check(t, "the state", rec.State, saga.Compensated)
}
