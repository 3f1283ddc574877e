package stream_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
)

func TestJob_DefaultFingerprintIsTheResultsKey(t *testing.T) {
	t.Parallel()
	first := event{ID: "e1", At: now, Data: sale{"m1", 1, "attempt 1"}}
	for name, test := range map[string]struct {
		after   time.Duration
		second  sale
		what    string
		recount []string
	}{
		"another attempt": {0, sale{"m1", 1, "attempt 2"}, stream.ObservedDuplicate, nil},
		"another key":     {0, sale{"m2", 1, ""}, stream.ObservedReused, []string{"m2 2026-12-22 USD 0 0"}},
		"another amount":  {0, sale{"m1", 2, ""}, stream.ObservedDuplicate, nil},
		"another time":    {time.Second, first.Data, stream.ObservedDuplicate, nil},
		"rejected":        {0, sale{"m\x00", 1, ""}, stream.ObservedDeadLetter, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newFixture(t)
			w.program.Fingerprint = nil
			w.program.Row = acceptTips

			for _, e := range []event{first, {ID: "e1", At: now.Add(test.after), Data: test.second}} {
				w.log.events = append(w.log.events, e)
				w.restart()
				w.run(3 * time.Second)
			}
			w.clock.Advance(time.Minute)
			w.wantObserved(test.what, 1)
			w.wantRecounts(test.recount...)
			w.want("m1 2026-12-22 USD 1 1")
		})
	}
}

// Earlier releases stored the fingerprint 0 by default.
func TestJob_DefaultFingerprintReadsOldCheckpoints(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.program.Fingerprint = func(sale) uint32 { return 0 }
	w.restart()
	w.sold("e1", "m1", 1)
	w.run(3 * time.Second)

	w.program.Fingerprint = nil
	w.restart()
	w.log.events = append(w.log.events, w.log.events[0])
	w.run(3 * time.Second)
	w.wantObserved(stream.ObservedDuplicate, 1)
}

func TestJob_AReusedIDOutlivesItsFirstEvent(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.sold("e1", "m1", 1)
	w.run(3 * time.Second)
	w.clock.Advance(time.Hour)
	w.sold("e1", "m2", 7)
	w.run(3 * time.Second)
	w.clock.Advance(90 * time.Minute)
	w.sold("e2", "m1", 1)
	w.run(3 * time.Second)

	w.log.events = append(w.log.events, w.log.events[1])
	w.restart()
	w.run(3 * time.Second)
	w.wantObserved(stream.ObservedReused, 2)
}

func TestJob_TwoMerchantsMayNumberTheirEventsAlike(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.program.Fingerprint = nil
	w.restart()
	for _, merchant := range []string{"m1", "m2"} {
		for i := range 100 {
			w.sold(fmt.Sprint(i), merchant, 1)
		}
	}
	w.run(3 * time.Second)

	w.wantObserved(stream.ObservedDuplicate, 0)
	w.wantObserved(stream.ObservedReused, 100)
	w.wantSaved("m1", 100, "200", true)
	w.wantSaved("m2", 0, "200", false)
}

func TestJob_DefaultFingerprintDoesNotDependOnStep(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.program.Fingerprint = nil
	w.sold("e1", "m1", 1)

	steps := 0
	for release := range int64(2) {
		w.program.Step = func(t total, s sale) total {
			steps++
			s.Amount += 100 * release
			return program.Step(t, s)
		}
		w.log.events = append(w.log.events, w.log.events[0])
		w.restart()
		w.run(3 * time.Second)
	}

	w.wantObserved(stream.ObservedDuplicate, 2)
	w.wantSaved("m1", 1, "3", true)
	if steps != 1 {
		t.Errorf("got %d calls of Step, want 1", steps)
	}
}
