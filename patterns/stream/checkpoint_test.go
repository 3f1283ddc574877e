package stream_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof/store"
)

// readLimitDB limits reads to 100 rows, like DynamoDB.
type readLimitDB struct{ store.DB }

func (n readLimitDB) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if len(keys) > 100 {
		return nil, store.TooLarge("100 rows at most")
	}
	return n.DB.Read(ctx, keys...)
}

func TestJob_RestoreSplitsLargeReads(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.db = readLimitDB{w.db}
	w.restart()
	var want []string
	for i := range 180 { // the first 60 are in a checkpoint
		w.sold(fmt.Sprint("e", i), fmt.Sprintf("m%03d", i), 1)
		want = append(want, fmt.Sprintf("m%03d 2026-12-22 USD 1 1", i))
		if i%60 == 59 {
			w.run(500 * time.Millisecond)
		}
	}

	w.restart()
	w.run(3 * time.Second)
	w.want(want...)
}

func TestJob_LeaseRenewalSavesNoProgress(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.sold("e1", "m1", 1)
	w.run(100 * time.Millisecond)
	w.sold("e2", "m1", 1)
	w.run(100 * time.Millisecond) // counted but not checkpointed
	w.clock.Advance(4 * time.Second)
	if err := w.job.Each(t.Context(), func(total) bool { return true }); err != nil {
		t.Fatal(err)
	}

	w.restart()
	w.run(time.Second)
	w.want("m1 2026-12-22 USD 2 2")
}
