package saga_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/store"
)

// fault is a failure injected at a call to the store, the barriers or an external service.
type fault int

const (
	none        fault = iota
	crashBefore       // crash before the call
	crashAfter        // crash after the call
	lostBefore        // the request is lost
	lostAfter         // the response is lost
	lastFault
)

// faults counts calls and injects the planned fault at each.
type faults struct {
	n    int
	plan map[int]fault
}

func through[T any](f *faults, do func() (T, error)) (T, error) {
	var zero T
	f.n++
	planned := f.plan[f.n]
	if planned == crashBefore {
		die()
	}
	if planned == lostBefore {
		return zero, errors.New("no response")
	}

	v, err := do()
	if planned == crashAfter {
		die()
	}
	if planned == lostAfter {
		return zero, errors.New("no response")
	}
	return v, err
}

// faultyDB injects faults into the reads and writes of sagas and barriers.
type faultyDB struct {
	store.DB
	f *faults
}

func (db faultyDB) Update(ctx context.Context, op store.Op) error {
	_, err := through(db.f, func() (any, error) { return nil, db.DB.Update(ctx, op) })
	return err
}

func (db faultyDB) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	return through(db.f, func() ([]store.Row, error) { return db.DB.Read(ctx, keys...) })
}

func (db faultyDB) List(ctx context.Context, l store.List) ([]store.Row, error) {
	return through(db.f, func() ([]store.Row, error) { return db.DB.List(ctx, l) })
}

// scenario is a saga and its expected final state.
type scenario struct {
	name    string
	plan    func(l *fixture, s *shop, f *faults) saga.Definition
	state   saga.State // "" for either
	charged int64
	held    int64
}

func behind(f *faults, fn saga.Func) saga.Func {
	return func(ctx context.Context, c saga.Call) ([]byte, error) {
		return through(f, func() ([]byte, error) { return fn(ctx, c) })
	}
}

// plain injects faults into every call of the shop.
func plain(s *shop, f *faults) saga.Definition {
	d := s.definition()
	for i := range d.Steps {
		d.Steps[i].Action, d.Steps[i].Cancel = behind(f, d.Steps[i].Action), behind(f, d.Steps[i].Cancel)
	}
	return d
}

// marking charges through a Participant and also injects faults into its barriers.
func marking(l *fixture, s *shop, f *faults) saga.Definition {
	d := plain(s, f)
	p := saga.NewParticipant(l.client())
	call := func(key string, amount int64) func(context.Context) ([]byte, error) {
		return func(context.Context) ([]byte, error) {
			return through(f, func() ([]byte, error) { return []byte(s.psp.do(key, "charged", amount)), nil })
		}
	}

	d.Steps[1].Action = func(ctx context.Context, c saga.Call) ([]byte, error) {
		return p.Do(ctx, c, call(c.Key, 3000))
	}

	d.Steps[1].Cancel = func(ctx context.Context, c saga.Call) ([]byte, error) {
		return nil, p.Cancel(ctx, c, call(c.OriginalKey, 3000), call(c.Key, -3000))
	}
	return d
}

func scenarios() []scenario {
	return []scenario{
		{
			"success",
			func(_ *fixture, s *shop, f *faults) saga.Definition { return plain(s, f) },
			saga.Completed,
			3000,
			1,
		},
		{"the charge is rejected", func(_ *fixture, s *shop, f *faults) saga.Definition {
			s.before = func(c saga.Call) error {
				if c.Step == "charge" {
					return declined()
				}
				return nil
			}
			return plain(s, f)
		}, saga.Compensated, 0, 0},
		{"the step fails after its charge", func(_ *fixture, s *shop, f *faults) saga.Definition {
			s.charge = func(saga.Call) error { return declined() }
			return plain(s, f)
		}, saga.Compensated, 0, 0},
		{"with a barrier, the next step is rejected", func(l *fixture, s *shop, f *faults) saga.Definition {
			d := marking(l, s, f)
			d.Steps = append(d.Steps, saga.Step{
				Name:   "ticket",
				Action: func(context.Context, saga.Call) ([]byte, error) { return nil, declined() },
			})
			return d
		}, saga.Compensated, 0, 0},
		{"with a barrier and one attempt", func(l *fixture, s *shop, f *faults) saga.Definition {
			d := marking(l, s, f)
			d.Steps[1].MaxAttempts = 1
			return d
		}, "", 0, 0},
	}
}

// play runs a scenario to completion under a fault plan and checks its external effects. It
// returns the number of injection points.
func play(t *testing.T, sc scenario, plan map[int]fault) int {
	t.Helper()
	l, s, f := newFixture(t), newShop(), &faults{plan: plan}
	l.store = faultyDB{l.memory, f}
	d := sc.plan(l, s, f)
	for attempts := 0; ; attempts++ { // retry Start, as a caller would
		if attempts > 5 {
			t.Fatal("the saga does not start")
		}
		if started(l, d) {
			break
		}
	}

	rec := l.settle("o_1", d)
	what := fmt.Sprintf("%s, plan %v", sc.name, plan)
	want, charged, held := sc.state, sc.charged, sc.held
	if want == "" {
		if want = rec.State; want == saga.Completed {
			charged, held = 3000, 1
		}
	}
	if rec.State != want || s.psp.net["charged"] != charged || s.seat.net["held"] != held {
		t.Fatalf("%s: got %s, charged %d, held %d, want %s, %d, %d: %v",
			what, rec.State, s.psp.net["charged"], s.seat.net["held"], want, charged, held, rec.Log)
	}

	for _, key := range append(s.psp.calls, s.seat.calls...) {
		switch key {
		case "o_1:seat", "o_1:charge", "o_1:cancel:refund", "o_1:cancel:seat":
		default:
			t.Fatalf("%s: got a call with the key %q", what, key)
		}
	}

	for _, e := range rec.Log {
		if rec.State == saga.Compensated && e.Cancel && e.State != saga.Done {
			t.Fatalf("%s: COMPENSATED with %+v", what, e)
		}
	}
	return f.n
}

func started(l *fixture, d saga.Definition) (ok bool) {
	died := dies(func() {
		_, err := l.runner(d).Start(l.t.Context(), saga.Start{ID: "o_1", Name: "order", Input: []byte("12A")})
		ok = err == nil
	})
	return ok && !died
}

func TestRunner_SurvivesAnySingleFault(t *testing.T) {
	t.Parallel()
	for _, sc := range scenarios() {
		t.Run(sc.name, func(t *testing.T) {
			t.Parallel()
			points := play(t, sc, nil)
			if points < 10 {
				t.Fatalf("got %d points, want every call of a saga", points)
			}
			for k := 1; k <= points; k++ {
				for what := crashBefore; what < lastFault; what++ {
					play(t, sc, map[int]fault{k: what})
				}
			}
		})
	}
}

func TestRunner_SurvivesFaultPairs(t *testing.T) {
	t.Parallel()
	for _, sc := range scenarios() {
		t.Run(sc.name, func(t *testing.T) {
			t.Parallel()
			points := play(t, sc, nil)
			for k := 1; k <= points; k++ {
				for second := k + 1; second <= points+8; second++ {
					for _, what := range []fault{1 + fault(k)%4, 1 + fault(k+2)%4} {
						play(t, sc, map[int]fault{k: what, second: 1 + (what+fault(second))%4})
					}
				}
			}
		})
	}
}

// The action outlives its lease and arrives after another runner has compensated it.
func TestParticipant_RejectsDelayedAction(t *testing.T) {
	t.Parallel()
	for _, where := range []string{"before the barrier", "between the barrier and the charge"} {
		t.Run(where, func(t *testing.T) {
			t.Parallel()
			l, psp := newFixture(t), newCallee()
			p := saga.NewParticipant(l.client())
			var late error
			definition := func(slow func(at string)) saga.Definition {
				return saga.Definition{Name: "order", Steps: []saga.Step{{
					Name:       "charge",
					CancelName: "refund",
					Action: func(ctx context.Context, c saga.Call) ([]byte, error) {
						ctx = context.WithoutCancel(ctx) // ignore the deadline
						slow("before the barrier")
						result, err := p.Do(ctx, c, func(context.Context) ([]byte, error) {
							slow("between the barrier and the charge")
							return []byte(psp.do(c.Key, "charged", 3000)), nil
						})
						late = err
						return result, err
					},
					Cancel: func(ctx context.Context, c saga.Call) ([]byte, error) {
						return nil, p.Cancel(ctx, c,
							func(context.Context) ([]byte, error) {
								return []byte(psp.do(c.OriginalKey, "charged", 3000)), nil
							},
							func(context.Context) ([]byte, error) {
								return []byte(psp.do(c.Key, "charged", -3000)), nil
							})
					},
				}}}
			}

			fast := l.runner(definition(func(string) {}))
			r := l.runner(definition(func(at string) {
				if at != where || late != nil {
					return
				}
				l.clock.Advance(time.Minute)
				if _, err := fast.Cancel(t.Context(), "o_1", "the buyer left"); err != nil {
					t.Error(err)
				}
				l.once(fast)
				check(t, "the state before the original arrives", l.read("o_1").State, saga.Compensated)
			}))

			l.start(r, "order", "o_1")
			l.once(r)
			check(t, "the action is void", isVoid(late), true)
			check(t, "charged", psp.net["charged"], 0)
			check(t, "the state", l.read("o_1").State, saga.Compensated)
		})
	}
}
