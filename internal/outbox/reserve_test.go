package outbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// receiverDB counts the rows that queries return, and calls beforeLease before the next lease.
type receiverDB struct {
	store.DB
	listed      int
	beforeLease func() error
}

func (db *receiverDB) List(ctx context.Context, list store.List) ([]store.Row, error) {
	rows, err := db.DB.List(ctx, list)
	db.listed += len(rows)
	return rows, err
}

func (db *receiverDB) Update(ctx context.Context, op store.Op) error {
	if before := db.beforeLease; before != nil && op.Name == "queue.receive" {
		db.beforeLease = nil
		if err := before(); err != nil {
			return err
		}
	}
	return db.DB.Update(ctx, op)
}

// receivingProcess returns the queue of one more process that uses db.
func receivingProcess(db store.DB) *Queue {
	return &Queue{DB: db, Service: "shop", Clock: clock.System(), Rand: entropy.System()}
}

// queueForBilling adds one message to each of the groups.
func queueForBilling(t *testing.T, db store.DB, groups ...string) {
	t.Helper()
	err := db.Update(t.Context(), store.Op{Name: "test.enqueue", Decide: func(tx *store.Tx) error {
		for _, group := range groups {
			queued.Insert(tx, newRow(tx, "billing", core.Event{ID: group, Group: group, At: clock.System().Now()}))
		}
		return nil
	}})
	if err != nil {
		t.Fatal(err)
	}
}

// receiveGroups returns the sorted groups of the next batch.
func receiveGroups(t *testing.T, q *Queue) (groups []string) {
	t.Helper()
	deliveries, err := q.Receive(t.Context(), "billing", maxDeliveries, 0)
	if err != nil {
		t.Fatal(err)
	}
	for _, d := range deliveries {
		groups = append(groups, d.Group)
	}
	slices.Sort(groups)
	return groups
}

func TestReceive_LeavesTheGroupsThatItsProcessIsLeasing(t *testing.T) {
	t.Parallel()
	db := &receiverDB{DB: memory.New()}
	q := receivingProcess(db)
	queueForBilling(t, db, "a", "b")

	var second []string
	db.beforeLease = func() error {
		queueForBilling(t, db, "c")
		second = receiveGroups(t, q)
		return nil
	}
	first := receiveGroups(t, q)

	if !slices.Equal(first, []string{"a", "b"}) || !slices.Equal(second, []string{"c"}) {
		t.Errorf("got the batches %v and %v, want [a b] and [c]", first, second)
	}
}

func TestReceive_LosesItsGroupsToAnotherProcessThatLeasesFirst(t *testing.T) {
	t.Parallel()
	db := &receiverDB{DB: memory.New()}
	queueForBilling(t, db, "a")

	var other []string
	db.beforeLease = func() error {
		other = receiveGroups(t, receivingProcess(db))
		return nil
	}
	own := receiveGroups(t, receivingProcess(db))

	if len(own) != 0 || !slices.Equal(other, []string{"a"}) {
		t.Errorf("got the batches %v and %v, want [] and [a]", own, other)
	}
}

func TestReceive_FreesItsGroupsAfterAFailedLease(t *testing.T) {
	t.Parallel()
	db := &receiverDB{DB: memory.New()}
	q := receivingProcess(db)
	queueForBilling(t, db, "a")

	db.beforeLease = func() error { return store.Unavailable(errors.New("connection refused")) }
	_, err := q.Receive(t.Context(), "billing", maxDeliveries, 0)
	if retrytype.CodeOf(err) != retrytype.CodeUnavailable {
		t.Fatalf("got %v, want unavailable", err)
	}

	if got := receiveGroups(t, q); !slices.Equal(got, []string{"a"}) {
		t.Errorf("got the batch %v, want [a]", got)
	}
}

func TestReceive_SkipsLeasedMessagesOnlyOnce(t *testing.T) {
	t.Parallel()
	const leased, waiting = 5 * maxDeliveries, 10
	db := &receiverDB{DB: memory.New()}
	for i := range leased + waiting {
		queueForBilling(t, db, fmt.Sprint("order-", i))
	}
	other := receivingProcess(db)
	for range leased / maxDeliveries {
		receiveGroups(t, other)
	}

	db.listed = 0
	if got := receiveGroups(t, receivingProcess(db)); len(got) != waiting {
		t.Errorf("got %d messages, want %d", len(got), waiting)
	}

	// The first scan reads every row, and the second only those that the first has taken.
	if want := leased + 2*waiting; db.listed > want {
		t.Errorf("the scans have read %d rows, want at most %d", db.listed, want)
	}
}
