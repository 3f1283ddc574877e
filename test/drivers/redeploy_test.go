package drivers

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/mysql"
	"github.com/retryproof/retryproof/store/postgres"
)

func TestRoute_KeepsItsKeys(t *testing.T) {
	t.Parallel()
	t.Run("postgres", func(t *testing.T) {
		t.Parallel()
		db, err := postgres.Open(t.Context(), postgres.Config{URL: testservice.Postgres(t), Schema: uniqueName(), Tables: retryproof.Tables(), Migrate: true})
		must(t, err)
		t.Cleanup(func() { must(t, errors.Join(db.Drop(context.Background()), db.Close())) })
		replaceExpiredKey(t, db, "native")
		replaceExpiredKey(t, store.Portable(db), "portable")
	})
	t.Run("mysql", func(t *testing.T) {
		t.Parallel()
		db, err := mysql.Open(t.Context(), mysql.Config{URL: newMySQLDatabase(t), Tables: retryproof.Tables(), Migrate: true})
		must(t, err)
		t.Cleanup(func() { must(t, db.Close()) })
		replaceExpiredKey(t, db, "native")
		replaceExpiredKey(t, store.Portable(db), "portable")
	})
}

func post(route http.Handler, url, key string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, url, strings.NewReader("{}"))
	r.Header.Set(idempotency.HeaderKey, key)
	route.ServeHTTP(w, r)
	return w
}

func newKeys[Tx any](t *testing.T, db store.Transactor[Tx], config retryproof.Config) (*retryproof.Client[Tx], *idempotency.Keys[Tx]) {
	t.Helper()
	config.Timeout, config.Logger = time.Minute, slog.New(slog.DiscardHandler)
	client, err := retryproof.New(db, config)
	must(t, err)
	return client, idempotency.New(client, idempotency.Config{Caller: func(*http.Request) (string, error) { return "ann", nil }})
}

func replaceExpiredKey[Tx any](t *testing.T, db store.Transactor[Tx], service string) {
	t.Helper()
	clock := clocktest.New(time.Now())
	var fail error
	var runs atomic.Int64
	replica := func() http.Handler {
		_, keys := newKeys(t, db, retryproof.Config{Service: service, Clock: clock})
		return keys.Tx(func(w http.ResponseWriter, _ *http.Request, _ Tx) error {
			_, _ = fmt.Fprint(w, runs.Add(1))
			return fail
		}, idempotency.WithStatusCheck())
	}

	route := replica()
	post(route, "/orders", "K1")
	clock.Advance(365 * 24 * time.Hour)
	fail = errors.New("out of stock")
	post(route, "/orders", "K1")
	if got := post(route, "/orders?idempotency=resolve", "K1").Body.String(); !strings.Contains(got, "SUCCEEDED") {
		t.Errorf("%s: status of an expired key after a rollback: got %s", service, got)
	}

	fail = nil
	var wg sync.WaitGroup
	responses := make([]*httptest.ResponseRecorder, 4)
	for i := range responses {
		other := replica()
		wg.Go(func() { responses[i] = post(other, "/orders", "K1") })
	}
	wg.Wait()

	replay := post(route, "/orders", "K1")
	for _, w := range responses {
		if replay.Header().Get(idempotency.HeaderReplayed) == "" || w.Code == http.StatusOK && w.Body.String() != replay.Body.String() {
			t.Errorf("%s: reuse of an expired key: got %s, then %d %s", service, w.Body, replay.Code, replay.Body)
		}
	}
}
