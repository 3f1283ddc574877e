package main

import (
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/sqlite"
)

func TestTutorial_EachEffectHappensOnce(t *testing.T) {
	t.Parallel()
	db := openSQLite(t)
	checkFlow(t, db, db.Pool())
}

func TestConsole_RejectsAnEmptyPassword(t *testing.T) {
	t.Parallel()
	client, err := retryproof.New(openSQLite(t), retryproof.Config{Service: "shop"})
	check(t, err)
	mux := http.NewServeMux()
	check(t, addConsole(mux, client))

	// CONSOLE_PASSWORD is not set, so an empty password would be equal to it.
	request := httptest.NewRequest(http.MethodGet, "/admin/", nil)
	request.SetBasicAuth("bob", "")
	response := httptest.NewRecorder()
	mux.ServeHTTP(response, request)
	if response.Code != http.StatusUnauthorized {
		t.Errorf("got status %d, want 401", response.Code)
	}
}

// checkFlow sends each of the tutorial's requests twice, and expects one charge, one payment, one
// order and one email.
func checkFlow(t *testing.T, db store.Transactor[*sql.Tx], pool *sql.DB) {
	calls := make(chan string, 100)
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		calls <- r.URL.Path + " " + r.FormValue("cents") + r.FormValue("text")
		fmt.Fprint(w, "id_1")
	}))
	t.Cleanup(api.Close)

	_, err := pool.Exec(schema)
	check(t, err)
	_, err = pool.Exec(ordersSchema)
	check(t, err)

	client, err := retryproof.New(db, retryproof.Config{Service: "shop"})
	check(t, err)
	mux := http.NewServeMux()
	check(t, addPayments(mux, client, provider(api.URL)))
	check(t, addOrders(mux, client, provider(api.URL)))

	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	var running sync.WaitGroup
	var runErr error
	running.Go(func() { runErr = client.Run(ctx) })
	t.Cleanup(running.Wait)

	for range 2 {
		post(t, mux, "/payments", `{"cents":300}`, http.StatusOK)
		post(t, mux, "/orders?item=tea", "", http.StatusCreated)
	}

	for _, want := range []string{"/charges 300", "/mail You ordered tea"} {
		select {
		case got := <-calls:
			if got != want {
				t.Errorf("got the call %q, want %q", got, want)
			}
		case <-ctx.Done():
			t.Errorf("the provider never received %q", want)
		}
	}

	stop()
	running.Wait()
	check(t, runErr)
	if len(calls) > 0 {
		t.Errorf("got the extra call %q", <-calls)
	}

	for _, table := range []string{"orders", "payments"} {
		var rows int
		check(t, pool.QueryRow("SELECT count(*) FROM "+table).Scan(&rows))
		if rows != 1 {
			t.Errorf("got %d rows in %s, want 1", rows, table)
		}
	}
}

func post(t *testing.T, handler http.Handler, target, body string, wantStatus int) {
	t.Helper()
	request := httptest.NewRequest(http.MethodPost, target, strings.NewReader(body))
	request.Header.Set("Idempotency-Key", "k1")

	response := httptest.NewRecorder()
	handler.ServeHTTP(response, request)
	if response.Code != wantStatus {
		t.Fatalf("%s: got %d %s, want %d", target, response.Code, response.Body, wantStatus)
	}
}

func openSQLite(t *testing.T) *sqlite.Store {
	t.Helper()
	path := filepath.Join(t.TempDir(), "db")
	db, err := sqlite.Open(t.Context(), sqlite.Config{Path: path, Migrate: true})
	check(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
