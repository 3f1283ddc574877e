//go:build integration

package drivers

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/mysql"
	"github.com/retryproof/retryproof/store/postgres"
)

func TestWait_PollsWithoutALargeInput(t *testing.T) {
	t.Parallel()
	t.Run("postgres", func(t *testing.T) {
		t.Parallel()
		config := installPostgres(t, postgres.Config{})
		server := newEndpoint(t, config.URL)
		config.URL = server.url(config.URL)
		awaitLargeRequest(t, server, openInstalled(t, config), openInstalled(t, config))
	})
	t.Run("mysql", func(t *testing.T) {
		t.Parallel()
		config := installMySQL(t, mysql.Config{})
		server := newEndpoint(t, config.URL)
		config.URL = server.url(config.URL)

		open := func() *mysql.Store {
			db, err := mysql.Open(t.Context(), config)
			must(t, err)
			t.Cleanup(func() { must(t, db.Close()) })
			return db
		}
		awaitLargeRequest(t, server, open(), open())
	})
}

// awaitLargeRequest has one process wait for a request of 1 MB that another runs, and limits what both read.
func awaitLargeRequest[Tx any](t *testing.T, server *endpoint, webDB, workerDB store.Transactor[Tx]) {
	const megabyte = 1_000_000
	const callTakes = time.Second // ten polls in each process

	define := func(db store.Transactor[Tx]) (*retryproof.Client[Tx], *retryproof.Runner[Tx, string, int, int]) {
		client, err := retryproof.New(db, retryproof.Config{
			Service:      "shop",
			Timeout:      time.Minute,
			PollInterval: 100 * time.Millisecond,
			Logger:       slog.New(slog.DiscardHandler),
		})
		must(t, err)

		count, err := retryproof.Define(client, "count", retryproof.Operation[Tx, string, int, int]{
			Repeat:  retryproof.Freely(3),
			Timeout: time.Minute,
			Call: func(ctx context.Context, _, text string) (int, error) {
				return len(text), clock.System().Sleep(ctx, callTakes)
			},
		})
		must(t, err)
		return client, count
	}
	web, count := define(webDB)
	worker, _ := define(workerDB)

	var running sync.WaitGroup
	running.Go(func() { _ = worker.Run(t.Context()) })
	t.Cleanup(running.Wait)

	var text strings.Builder
	for text.Len() < megabyte {
		text.WriteString(strconv.FormatUint(rand.Uint64(), 36))
	}
	scope := retryproof.Scope{Caller: "ann", Key: "k"}
	must(t, web.Transact(t.Context(), func(ctx context.Context, tx Tx) error {
		_, err := count.Start(ctx, tx, scope, text.String())
		return err
	}))

	began := time.Now()
	length, err := count.Wait(t.Context(), count.ID(scope))
	must(t, err)
	if length != text.Len() {
		t.Errorf("got the result %d, want %d", length, text.Len())
	}

	// On MySQL, each renewal of the lease reads the row. That is every five seconds, on a machine that is so slow.
	got, want := float64(server.received.Load())/megabyte, 4+time.Since(began).Seconds()/2
	if got > want {
		t.Errorf("both processes have read %.1f MB, want at most %.1f", got, want)
	}
}
