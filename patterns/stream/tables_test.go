package stream_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/store"
)

func (w *fixture) wantSaved(merchant string, sum int64, position stream.Position, settled bool) {
	w.Helper()
	key, _ := program.Row(sale{Merchant: merchant})
	row, at, gotSettled, err := totals.Saved(w.Context(), w.db, "totals", key)
	if err != nil || row.Merchant != merchant || row.Total != sum || at.Position != position || gotSettled != settled {
		w.Errorf("got %v at %q, settled %v, and the error %v; want %d at %q, settled %v",
			row, at.Position, gotSettled, err, sum, position, settled)
	}
}

func TestSaved_ReportsWhatATotalCovers(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.wantSaved("m1", 0, "", false) // no checkpoint yet

	w.sold("e1", "m1", 1)
	w.run(100 * time.Millisecond) // the first step saves a checkpoint
	w.sold("e2", "m1", 2)
	w.run(time.Second)
	w.want("m1 2026-12-22 USD 3 2")
	w.wantSaved("m1", 1, "1", true)

	w.log.events = append(w.log.events, event{ID: "late", At: now.Add(-3 * time.Hour), Data: sale{"m1", 100, ""}})
	w.run(3 * time.Second)
	w.wantSaved("m1", 3, "3", false)
	w.wantSaved("m2", 0, "3", true)

	w.clock.Advance(time.Minute)
	w.recount()
	w.wantSaved("m1", 3, "3", false) // the correction is only in memory
	w.run(3 * time.Second)
	w.wantSaved("m1", 103, "3", true)
}

func TestSaved_ClaimsNothingAboutDeadLetters(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.log.events = []event{{ID: "e1", At: now, Data: sale{"m1", 10, "tip"}}}
	w.run(3 * time.Second)
	w.wantLetters(1)
	w.wantSaved("m1", 0, "1", true)
}

// interleaved calls afterRead after each read.
type interleaved struct {
	store.DB
	afterRead func()
}

func (db interleaved) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	defer db.afterRead()
	return db.DB.Read(ctx, keys...)
}

func TestSaved_ReadsOneSnapshot(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.sold("e1", "m1", 1)
	w.run(3 * time.Second)

	// The job keeps the plain database, and saves a checkpoint after each read of Saved.
	w.db = interleaved{w.db, func() {
		w.sold("e2", "m1", 2)
		w.run(3 * time.Second)
	}}
	w.wantSaved("m1", 1, "1", true)
	w.wantSaved("m1", 3, "2", true)
}
