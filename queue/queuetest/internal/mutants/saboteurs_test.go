package mutants_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/queue/queuetest"
	"github.com/retryproof/retryproof/queue/queuetest/internal/mutants"
)

func TestSuiteRejectsEverySaboteur(t *testing.T) {
	t.Parallel()
	for _, s := range mutants.All() {
		t.Run(s.Name, func(t *testing.T) {
			t.Parallel()
			failures := queuetest.Judge(t, queuetest.Traits{}, s.Open)
			caught := slices.ContainsFunc(failures, func(f queuetest.Failure) bool { return f.Case == s.CaughtBy })
			if !caught {
				t.Errorf("failed cases: got %v, want %s among them", failures, s.CaughtBy)
			}
		})
	}
}

func TestSuiteAcceptsTheHonestDriver(t *testing.T) {
	t.Parallel()
	queuetest.Run(t, queuetest.Traits{}, mutants.Honest)
	if got := queuetest.Judge(t, queuetest.Traits{}, mutants.Honest); len(got) != 0 {
		t.Errorf("failures: got %v, want none", got)
	}
}

// A driver that does less is right when it says so.
func TestSuiteAcceptsADriverThatDeclaresLess(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*queue.Features){
		"no window":                    func(f *queue.Features) { f.DedupWindow, f.DedupScope = 0, 0 },
		"a window of the group":        func(f *queue.Features) { f.DedupScope = queue.DedupPerGroup },
		"a window of the session":      func(f *queue.Features) { f.DedupScope = queue.DedupPerProducer },
		"a window that ends at acks":   func(f *queue.Features) { f.DedupEndsAtAck = true },
		"a window that repeats extend": func(f *queue.Features) { f.DedupExtends = true },
		"no order":                     func(f *queue.Features) { f.Order = queue.Unordered },
		"several in flight":            func(f *queue.Features) { f.Order = queue.Ordered },
		"no delay":                     func(f *queue.Features) { f.MaxNackDelay = 0 },
		"no extension":                 func(f *queue.Features) { f.ExtendsVisibility = false },
		"any size":                     func(f *queue.Features) { f.MaxMessageBytes = 0 },
		"nothing but a timeout":        func(f *queue.Features) { *f = queue.Features{Visibility: f.Visibility} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if got := queuetest.Judge(t, queuetest.Traits{}, mutants.HonestWith(change)); len(got) != 0 {
				t.Errorf("failures: got %v, want none", got)
			}
		})
	}
}

func TestEverySaboteurIsCaughtByACaseThatExists(t *testing.T) {
	t.Parallel()
	for _, s := range mutants.All() {
		if !slices.ContainsFunc(queuetest.Cases(), func(c queuetest.Case) bool { return c.Name == s.CaughtBy }) {
			t.Errorf("%q: got the case %q, want one of the suite's", s.Name, s.CaughtBy)
		}
	}
}

// stalling is a queue on a machine that stands still for two seconds before an Extend.
type stalling struct{ queue.Queue }

func (s stalling) Extend(ctx context.Context, d queue.Delivery) (bool, error) {
	_ = clock.System().Sleep(ctx, 2*time.Second)
	return s.Queue.Extend(ctx, d)
}

func TestASlowMachineFailsNoRightDriverAndExcusesNoWrongOne(t *testing.T) {
	t.Parallel()
	for extends, want := range map[bool]int{true: 0, false: 1} {
		synctest.Test(t, func(t *testing.T) {
			got := queuetest.Judge(t, queuetest.Traits{Slack: 10 * time.Millisecond, Patience: 5 * time.Second}, func(t testing.TB, w queuetest.Windows) queuetest.Driver {
				f := memory.SQSFIFO()
				f.DedupWindow, f.Visibility, f.ExtendsVisibility = w.DedupWindow, w.Visibility, extends
				q, err := memory.New(clock.System(), memory.Config{Features: &f})
				if err != nil {
					t.Fatal(err)
				}
				return queuetest.Driver{Queue: stalling{q}}
			})
			if len(got) != want {
				t.Errorf("extends %v: got the failures %v, want %d", extends, got, want)
			}
		})
	}
}

func (s stalling) Features() queue.Features {
	f := s.Queue.Features()
	f.ExtendsVisibility = true
	return f
}
