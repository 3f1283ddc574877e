package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store/sqlite"
)

func TestTutorial_EachEffectHappensOnce(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	calls := make(chan string, 10)
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		calls <- r.URL.Path + " " + r.FormValue("cents") + r.FormValue("text")
		fmt.Fprint(w, "id_1")
	}))
	t.Cleanup(api.Close)

	db, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "db"), Migrate: true})
	check(err)
	t.Cleanup(func() { _ = db.Close() })
	_, err = db.Pool().Exec("CREATE TABLE orders (item); CREATE TABLE payments (charge, name, cents)")
	check(err)
	client, err := retryproof.New(db, retryproof.Config{Service: "shop"})
	check(err)
	mux, err := routes(client, provider(api.URL))
	check(err)

	for _, request := range [][2]string{{"/payments", `{"cents":300}`}, {"/orders?item=tea", ""}} {
		for range 2 {
			r, w := httptest.NewRequest(http.MethodPost, request[0], strings.NewReader(request[1])), httptest.NewRecorder()
			r.Header.Set("Idempotency-Key", "k1")
			if mux.ServeHTTP(w, r); w.Code/100 != 2 {
				t.Errorf("%s: got %d %s", request[0], w.Code, w.Body)
			}
		}
	}

	var running sync.WaitGroup
	running.Go(func() { _ = client.Run(t.Context()) })
	t.Cleanup(running.Wait)
	if got := <-calls + ", " + <-calls; got != "/charges 300, /mail You ordered tea" {
		t.Errorf("got the calls %q", got)
	}

	var rows int
	check(db.Pool().QueryRow("SELECT (SELECT count(*) FROM orders) + (SELECT count(*) FROM payments)").Scan(&rows))
	if rows != 2 {
		t.Errorf("got %d rows, want an order and a payment", rows)
	}
}
