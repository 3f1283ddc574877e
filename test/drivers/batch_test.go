//go:build integration

package drivers

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue/kafka"
	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/mysql"
	"github.com/retryproof/retryproof/store/postgres"
)

func TestSubscribeBatch_AppliesEachEventOnceAndInOrder(t *testing.T) {
	t.Parallel()
	for name, open := range map[string]func(*testing.T) (store.DB, retryproof.Sender){
		"sqlite":   func(t *testing.T) (store.DB, retryproof.Sender) { return openSQLiteFile(t), nil },
		"postgres": func(t *testing.T) (store.DB, retryproof.Sender) { return openPostgres(t, postgres.Config{}), nil },
		"mysql":    func(t *testing.T) (store.DB, retryproof.Sender) { return openMySQL(t, mysql.Config{}), nil },

		// A transaction has at most 100 items there, so the batches that are too large must shrink.
		"dynamodb": func(t *testing.T) (store.DB, retryproof.Sender) { return openDynamoDB(t, retryproof.Tables()), nil },

		"nats": func(t *testing.T) (store.DB, retryproof.Sender) {
			stream := uniqueName()
			q, err := nats.Dial(t.Context(), testservice.NATS(t), nats.Config{Stream: stream, Subject: stream, Partitions: 2})
			must(t, err)
			t.Cleanup(func() { must(t, q.Close()) })
			return openPostgres(t, postgres.Config{}), q
		},
		"kafka": func(t *testing.T) (store.DB, retryproof.Sender) {
			q, err := kafka.Open(t.Context(), testservice.Kafka(t), kafka.Config{Topic: uniqueName(), Partitions: 2})
			must(t, err)
			t.Cleanup(func() { must(t, q.Close()) })
			return openPostgres(t, postgres.Config{}), q
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db, broker := open(t)
			applyInBatches(t, newWorkers(t, db), broker)
		})
	}
}

// applyInBatches handles a backlog of events in two groups, of which one is malformed.
func applyInBatches(t *testing.T, w *workers, broker retryproof.Sender) {
	const events, bad = 120, "77"
	client := w.newClient(retryproof.Config{Queue: broker})
	must(t, client.SubscribeBatch("billing", func(ctx context.Context, _ *store.Tx, batch []retryproof.Message) error {
		if slices.ContainsFunc(batch, func(m retryproof.Message) bool { return m.ID == bad }) {
			return &retryproof.Failure{Message: "malformed"}
		}
		return client.AfterCommit(ctx, func(context.Context) {
			w.mu.Lock()
			defer w.mu.Unlock()
			for _, m := range batch {
				w.handled[m.Group] = append(w.handled[m.Group], m.ID)
			}
		})
	}, retryproof.SubscriptionConfig{Types: []string{"paid"}, Concurrency: 1}))

	var backlog []retryproof.Event
	want := map[string][]string{}
	for i := range events {
		e := retryproof.Event{ID: strconv.Itoa(i), Type: "paid", Group: fmt.Sprint("g", i%2)}
		backlog = append(backlog, e)
		if e.ID != bad {
			want[e.Group] = append(want[e.Group], e.ID)
		}
	}
	for part := range slices.Chunk(backlog, 40) {
		must(t, client.Transact(t.Context(), func(ctx context.Context, tx *store.Tx) error {
			return client.Publish(ctx, tx, part...)
		}))
	}

	var running sync.WaitGroup
	running.Go(func() { _ = client.Run(t.Context()) })
	t.Cleanup(running.Wait)

	w.await("all events", func() bool { return len(w.handledBy("g0"))+len(w.handledBy("g1")) >= events-1 })
	for group, ids := range want {
		if got := w.handledBy(group); !slices.Equal(got, ids) {
			t.Errorf("group %s: got %v, want %v", group, got, ids)
		}
	}
	w.wantDeadLetters("billing", []string{bad})
}
