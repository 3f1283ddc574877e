package outbox_test

import (
	"testing"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

type promotedDB struct {
	store.DB
	lineage string
}

func (db *promotedDB) Lineage() string { return db.lineage }

func TestAck_WithoutRecordIsRejectedAfterFailover(t *testing.T) {
	t.Parallel()
	db := &promotedDB{DB: memory.New(), lineage: "1"}
	q := &outbox.Queue{DB: db, Service: "shop", Clock: clock.System()}
	ctx := core.PinLineage(t.Context(), db)
	d := queue.Delivery{Subscription: "shipping"}

	if _, err := q.Ack(ctx, nil, []queue.Delivery{d}); err != nil {
		t.Fatalf("before the failover: %v", err)
	}
	db.lineage = "2"
	if _, err := q.Ack(ctx, nil, []queue.Delivery{d}); retrytype.CodeOf(err) != retrytype.CodeUnavailable {
		t.Errorf("after the failover: got %v, want unavailable", err)
	}
}
