package app_test

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// totalsDelays returns the sorted times from a posting until the totals include it. The job is polled
// every second, as by default, and a posting arrives every 100 ms.
func (w *world) totalsDelays() (delays []time.Duration) {
	w.t.Helper()
	var posted []time.Time
	w.count()

	for range 20 {
		for range 10 {
			posted = append(posted, w.clock.Now())
			w.moved(fmt.Sprint("posting-", len(posted)), 1, w.clock.Now())
			w.clock.Advance(100 * time.Millisecond)
		}
		w.count()

		days, err := w.system.Totals.Days(w.t.Context(), "m1", posted[0], w.clock.Now())
		if err != nil {
			w.t.Fatal(err)
		}
		var counted int64
		for _, day := range days {
			counted += day.Count
		}
		for _, at := range posted[len(delays):counted] {
			delays = append(delays, w.clock.Now().Sub(at))
		}
	}

	slices.Sort(delays)
	return delays
}

// https://github.com/retryproof/retryproof/blob/main/docs/payments/totals.md quotes these figures.
func TestTotals_Freshness(t *testing.T) {
	t.Parallel()
	for onCheckpoint, limit := range map[bool]time.Duration{false: time.Second, true: 2 * time.Second} {
		w := newWorld(t, func(w *world) { w.config.Totals.PublishOnCheckpoint = onCheckpoint })
		delays := w.totalsDelays()

		median, longest := delays[len(delays)/2], slices.Max(delays)
		t.Logf("on checkpoint %v: %d postings, median %v, longest %v", onCheckpoint, len(delays), median, longest)
		if longest != limit {
			t.Errorf("on checkpoint %v: the longest delay is %v, want %v", onCheckpoint, longest, limit)
		}
	}
}
