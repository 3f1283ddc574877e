package proxy

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// failsOnce is a database whose first update fails.
type failsOnce struct {
	store.DB
	failed bool
}

func (f *failsOnce) Update(ctx context.Context, op store.Op) error {
	if !f.failed {
		f.failed = true
		return store.Unavailable(nil)
	}
	return f.DB.Update(ctx, op)
}

func TestState_FailedWriteStillHoldsBackReruns(t *testing.T) {
	t.Parallel()
	ctx, now := t.Context(), time.Now()
	db := &failsOnce{DB: memory.New()}
	wantHeld := func(s *state) {
		t.Helper()
		if at, err := s.get(ctx, markBusyUntil, "op"); !at.After(now) {
			t.Errorf("got %v, %v, want the time that was not stored", at, err)
		}
		if reserved, err := s.advanceFrom(ctx, markBusyUntil, "op", now, now); reserved || err != nil {
			t.Errorf("got %v, %v, want no reservation", reserved, err)
		}
	}

	s := newState(db, "shop")
	if err := s.advance(ctx, markBusyUntil, "op", now.Add(time.Hour)); err == nil {
		t.Fatal("the write did not fail")
	}
	wantHeld(s)

	for _, want := range []int{1, 0} {
		if n, err := s.flush(ctx); n != want || err != nil {
			t.Fatalf("flush: got %d, %v, want %d", n, err, want)
		}
	}
	wantHeld(newState(db, "shop"))
}

func TestState_PrunesOnlyOldDeadlines(t *testing.T) {
	t.Parallel()
	s := newState(memory.New(), "shop")
	put := func(kind, subject string, age time.Duration) {
		if err := s.advance(t.Context(), kind, subject, time.Now().Add(-age)); err != nil {
			t.Fatal(err)
		}
	}
	for i := range pruneBatch { // they fill the first page
		put(markBusyUntil, fmt.Sprint("new", i), time.Minute)
	}
	put(markBusyUntil, "old", 2*busyRetention)
	put(markLookupFailed, "old", 2*busyRetention)

	for _, want := range []int{0, 1, 0, 0} {
		if n, err := s.prune(t.Context()); n != want || err != nil {
			t.Fatalf("got %d, %v, want %d", n, err, want)
		}
	}
}
