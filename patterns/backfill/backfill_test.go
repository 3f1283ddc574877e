package backfill_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/patterns/backfill"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

func TestRunner_ResumeInOrderAndRepeatAfterRollout(t *testing.T) {
	t.Parallel()
	var batches []string
	failure := errors.New("the database is down")

	// Each backfill has two batches. The second batch fails once.
	twoBatches := func(name string) func(context.Context, string) (string, error) {
		return func(_ context.Context, cursor string) (string, error) {
			batches = append(batches, name+cursor)
			if cursor == "" {
				return "+", nil
			}
			err := failure
			failure = nil
			return "", err
		}
	}

	clock := clocktest.New(time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC))
	b := backfill.Runner{DB: memory.New(), Clock: clock, List: []backfill.Migration{
		{Version: 1, Step: twoBatches("a")},
		{Version: 2, Step: twoBatches("b")},
	}}
	wantBatches := func(b backfill.Runner, want ...string) {
		t.Helper()
		batches = nil
		for range 10 {
			_, _ = b.RunOnce(t.Context())
		}
		if !slices.Equal(batches, want) {
			t.Errorf("got batches %q, want %q", batches, want)
		}
	}

	wantBatches(b, "a", "a+", "a+", "b", "b+")

	clock.Advance(time.Hour)
	previous := b
	previous.List = b.List[:1]
	wantBatches(previous, "a", "a+")
	wantBatches(b, "b", "b+")

	clock.Advance(time.Hour)
	wantBatches(b)

	slices.Reverse(b.List)
	if _, err := b.RunOnce(t.Context()); retrytype.CodeOf(err) != retrytype.CodeInvalid {
		t.Errorf("versions out of order: got %v, want CodeInvalid", err)
	}
}
