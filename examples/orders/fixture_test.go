package orders_test

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/examples/orders"
	"github.com/retryproof/retryproof/examples/orders/internal/testbed"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store/postgres"
)

const (
	tea        = `{"item":"tea","amount":300}`
	secret     = "whsec_dGVzdC1zZWNyZXQ="
	annBalance = "SELECT balance FROM accounts WHERE name = 'ann'"
)

var quiet = slog.New(slog.DiscardHandler)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newPool(t *testing.T) *pgxpool.Pool {
	t.Helper()
	pool, err := pgxpool.New(t.Context(), testservice.FreshPostgres(t))
	check(t, err)
	t.Cleanup(pool.Close)
	_, err = pool.Exec(t.Context(), orders.Schema)
	check(t, err)
	return pool
}

func newStore(t *testing.T, pool *pgxpool.Pool) *postgres.Store {
	t.Helper()
	db, err := postgres.New(t.Context(), pool, postgres.Config{Migrate: true})
	check(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

func account(r *http.Request) (string, error) {
	name, _, _ := r.BasicAuth()
	return name, nil
}

// replica is one instance of the service.
type replica struct {
	*orders.Service
	client *retryproof.Client[pgx.Tx]
	pool   *pgxpool.Pool
}

func newReplica(t *testing.T, pool *pgxpool.Pool, processor *testbed.Processor) replica {
	t.Helper()
	cards := httptest.NewServer(processor)
	t.Cleanup(cards.Close)

	queue, err := memory.New(clock.System(), memory.Config{})
	check(t, err)
	client, err := retryproof.New(newStore(t, pool), retryproof.Config{Service: "orders", Queue: queue, Logger: quiet})
	check(t, err)

	service, err := orders.New(client, orders.Config{
		Authenticate:  account,
		Cards:         orders.Cards{URL: cards.URL},
		WebhookSecret: secret,
	})
	check(t, err)
	return replica{service, client, pool}
}

// run performs the client's background work until the test ends.
func run(t *testing.T, client interface{ Run(context.Context) error }) {
	t.Helper()
	done := make(chan error)
	go func() { done <- client.Run(t.Context()) }()
	t.Cleanup(func() { check(t, <-done) })
}

func (r replica) exec(t *testing.T, statement string) {
	t.Helper()
	_, err := r.pool.Exec(t.Context(), statement)
	check(t, err)
}

// await polls until query returns want.
func (r replica) await(t *testing.T, query string, want int64) {
	t.Helper()
	deadline := time.After(time.Minute)
	for {
		var got int64
		check(t, r.pool.QueryRow(t.Context(), query).Scan(&got))
		if got == want {
			return
		}

		select {
		case <-time.After(20 * time.Millisecond): // PostgreSQL cannot use a fake clock
		case <-deadline:
			t.Fatalf("%s: got %d, want %d", query, got, want)
		}
	}
}

type response struct {
	status   int
	body     string
	replayed bool
}

func post(h http.Handler, path, account, key, body string) response {
	r := httptest.NewRequest(http.MethodPost, path, strings.NewReader(body))
	r.SetBasicAuth(account, "")
	r.Header.Set("Idempotency-Key", key)
	return send(h, r)
}

func send(h http.Handler, r *http.Request) response {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return response{w.Code, w.Body.String(), w.Header().Get("Idempotency-Replayed") == "true"}
}

func (r response) want(t *testing.T, status int, replayed bool) {
	t.Helper()
	if r.status != status || r.replayed != replayed {
		t.Errorf("got %+v, want status %d, replayed %v", r, status, replayed)
	}
}
