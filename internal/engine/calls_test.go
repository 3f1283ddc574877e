package engine

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/restore"
)

func TestClaim_InterruptedRepeatRestartsSearchLag(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	repeat := Repeat{Window: 23 * time.Hour}
	e := &Engine{config: Config{Repeat: repeat}}
	e.provider.Loss = func() restore.Loss { return restore.Loss{} }
	e.provider.UnsafeAfterLoss = func(*Record) bool { return false }

	for _, interrupted := range []bool{false, true} {
		rec := Record{
			State:       Unknown,
			Repeat:      repeat,
			FirstCallAt: now.Add(-time.Hour),
			Reason:      ReasonRepeatFailed,
			EmptySince:  now.Add(-2 * DefaultSearchLag),
		}
		rec.count("first")
		rec.count("rejected")
		if interrupted {
			rec.count("killed")
			rec.CallingUntil = now.Add(-time.Second)
		}

		rec.Owner = "next"
		e.claim(&rec, now, false, false)
		if settled := e.settled(&rec, search{at: now, empty: true}); settled == interrupted {
			t.Errorf("interrupted: %v, but the search is settled: %v", interrupted, settled)
		}
	}
}
