package timelimit_test

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/timelimit"
)

func TestLimits_ExactBoundaries(t *testing.T) {
	t.Parallel()
	limit := time.Date(2026, 3, 1, 12, 0, 5, 0, time.UTC)
	const finer = clock.Precision / 2
	for _, c := range []struct {
		off                     time.Duration
		tooLate, expired, stale bool
	}{
		{-clock.Precision, false, false, false}, {0, true, false, false}, {finer, true, false, false}, {clock.Precision, true, true, true},
	} {
		now := limit.Add(c.off)
		if got := timelimit.TooLate(limit, now); got != c.tooLate {
			t.Errorf("%v: too late: got %t", c.off, got)
		}
		if got := timelimit.Expired(limit, now); got != c.expired {
			t.Errorf("%v: expired: got %t", c.off, got)
		}
		if got := timelimit.Stale(limit, now.Add(time.Second), time.Second); got != c.stale {
			t.Errorf("%v: stale: got %t", c.off, got)
		}
	}
	if !timelimit.Stale(time.Time{}, limit, time.Second) {
		t.Error("a zero lease must be stale")
	}
}
