package drivers

import (
	"context"
	"errors"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/sqlite"
)

func TestSubscribe_ErrorsJoinedInALoopAreRetried(t *testing.T) {
	t.Parallel()
	t.Run("postgres", func(t *testing.T) {
		t.Parallel()
		runJoiningSubscriber(t, openPostgres(t, postgres.Config{}))
	})
	t.Run("sqlite", func(t *testing.T) {
		t.Parallel()
		db, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "db"), Migrate: true})
		must(t, err)
		t.Cleanup(func() { must(t, db.Close()) })
		runJoiningSubscriber(t, db)
	})
}

// runJoiningSubscriber checks that a subscriber is retried after it has joined one failure with 50
// successes, and that the database takes another write meanwhile.
func runJoiningSubscriber[Tx any](t *testing.T, db store.Transactor[Tx]) {
	ctx, stop := context.WithTimeout(t.Context(), 2*time.Minute)
	var run sync.WaitGroup
	defer run.Wait()
	defer stop()

	client, err := retryproof.New(db, retryproof.Config{Service: "shop"})
	must(t, err)

	var attempted atomic.Bool
	failed, retried := make(chan struct{}), make(chan struct{})
	noteRetry := sync.OnceFunc(func() { close(retried) })
	must(t, client.Subscribe("shipping", func(ctx context.Context, _ Tx, m retryproof.Message) error {
		if m.Type != "order" {
			return nil
		}
		if attempted.Swap(true) {
			return client.AfterCommit(ctx, func(context.Context) { noteRetry() })
		}

		defer close(failed)
		errs := errors.New("the first item is out of stock")
		for range 50 {
			errs = errors.Join(errs, nil)
		}
		return errs
	}))
	run.Go(func() {
		if err := client.Run(ctx); err != nil {
			t.Error(err)
		}
	})

	publish := func(eventType string) {
		must(t, client.Transact(ctx, func(ctx context.Context, tx Tx) error {
			return client.Publish(ctx, tx, retryproof.Event{Type: eventType})
		}))
	}
	await := func(what string, done <-chan struct{}) {
		select {
		case <-done:
		case <-ctx.Done():
			t.Fatalf("timed out waiting for %s", what)
		}
	}

	publish("order")
	await("the first attempt", failed)
	publish("other")
	await("the retry", retried)
}
