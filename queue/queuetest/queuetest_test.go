package queuetest

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
)

func caseNamed(t *testing.T, name string) testCase {
	t.Helper()
	i := slices.IndexFunc(cases, func(c testCase) bool { return c.name == name })
	if i < 0 {
		t.Fatalf("no case is named %s", name)
	}
	return cases[i]
}

func TestSuite_CatchesEveryMutant(t *testing.T) {
	t.Parallel()
	for _, m := range slices.Concat(eventMutants, dedupMutants, groupMutants, receiptMutants, messageMutants, restartMutants, featureMutants) {
		t.Run(m.defect, func(t *testing.T) {
			t.Parallel()
			if _, failed := failure(t, caseNamed(t, m.caughtBy), Traits{}, m.open); !failed {
				t.Errorf("%s passed, want it to fail", m.caughtBy)
			}
		})
	}
}

func TestSuite_AcceptsCorrectDriver(t *testing.T) {
	t.Parallel()
	Run(t, Traits{}, fault{}.open)
}

func TestSuite_AcceptsWeakerFeatures(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*queue.Features){
		"no window":                       func(f *queue.Features) { f.DedupWindow, f.DedupScope = 0, 0 },
		"a window of the group":           func(f *queue.Features) { f.DedupScope = queue.DedupPerGroup },
		"a window of the session":         func(f *queue.Features) { f.DedupScope = queue.DedupPerProducer },
		"a window that ends at acks":      func(f *queue.Features) { f.DedupEndsAtAck = true },
		"a window that duplicates extend": func(f *queue.Features) { f.DedupExtends = true },
		"no order":                        func(f *queue.Features) { f.Order = queue.Unordered },
		"several in flight":               func(f *queue.Features) { f.Order = queue.Ordered },
		"no delay":                        func(f *queue.Features) { f.MaxNackDelay = 0 },
		"no extension":                    func(f *queue.Features) { f.ExtendsVisibility = false },
		"any size":                        func(f *queue.Features) { f.MaxMessageBytes = 0 },
		"nothing but a timeout":           func(f *queue.Features) { *f = queue.Features{Visibility: f.Visibility} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, c := range cases {
				if message, failed := failure(t, c, Traits{}, fault{declares: change}.open); failed {
					t.Errorf("%s: %s", c.name, message)
				}
			}
		})
	}
}

// stalling simulates a machine that pauses for two seconds before each Extend.
type stalling struct{ queue.Queue }

func (s stalling) Extend(ctx context.Context, ds ...queue.Delivery) (bool, error) {
	_ = clock.System().Sleep(ctx, 2*time.Second)
	return s.Queue.Extend(ctx, ds...)
}

func TestSuite_SlowMachineDoesNotChangeResult(t *testing.T) {
	t.Parallel()
	traits := Traits{Slack: 10 * time.Millisecond, Patience: 5 * time.Second}
	for _, extends := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			message, failed := failure(t, caseNamed(t, "Extend_KeepsDelivery"), traits, func(t testing.TB, w Windows) Driver {
				f := memory.SQSFIFO()
				f.DedupWindow, f.Visibility, f.ExtendsVisibility = w.DedupWindow, w.Visibility, extends
				q, err := memory.New(clock.System(), memory.Config{Features: &f})
				if err != nil {
					t.Fatal(err)
				}
				return Driver{Queue: stalling{q}}
			})
			if failed == extends {
				t.Errorf("extends=%v: got failed=%v (%s)", extends, failed, message)
			}
		})
	}
}

func (s stalling) Features() queue.Features {
	f := s.Queue.Features()
	f.ExtendsVisibility = true
	return f
}

// losing leases messages, but times out instead of returning them.
type losing struct{ queue.Queue }

func (l losing) Receive(ctx context.Context, subscription string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	_, _ = l.Queue.Receive(ctx, subscription, limit, wait)
	return nil, context.DeadlineExceeded
}

func TestSuite_RepeatsCaseAfterTimeout(t *testing.T) {
	t.Parallel()
	for slowRuns, wantFailure := range map[int]bool{1: false, 100: true} {
		message, failed := failure(t, caseNamed(t, "Dedup_ConcurrentSends"), Traits{}, func(t testing.TB, w Windows) Driver {
			d := fault{}.open(t, w)
			if slowRuns--; slowRuns >= 0 {
				d.Queue = losing{d.Queue}
			}
			return d
		})
		if failed != wantFailure {
			t.Errorf("got failed=%v (%s), want %v", failed, message, wantFailure)
		}
	}
}
