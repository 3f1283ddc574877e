package engine

import (
	"testing"
	"time"
)

func TestClaim_InterruptedRepeatMakesSearchIncomplete(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	repeat := Repeat{Window: 23 * time.Hour}
	e := &Engine{config: Config{Repeat: repeat}}
	e.provider.MayHaveRun = func(time.Time) bool { return false }
	e.provider.UnsafeAfterLoss = func(*Guard) bool { return false }

	for _, interrupted := range []bool{false, true} {
		g := Guard{
			State:         Unknown,
			Repeat:        repeat,
			CreatedAt:     now.Add(-time.Hour),
			Reason:        ReasonRepeatFailed,
			RejectedSince: now.Add(-2 * SearchLag),
			ChangedBy:     "rejected",
		}
		g.count("first")
		g.count("rejected")
		if interrupted {
			g.count("killed")
		}

		g.Owner = "next"
		e.claim(&g, now, false, false)
		if complete := g.searchIsComplete(now); complete == interrupted {
			t.Errorf("interrupted: %v, but the search is complete: %v", interrupted, complete)
		}
	}
}
