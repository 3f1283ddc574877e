//go:build integration

package postgres_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
)

// orderRoute is an idempotent endpoint that inserts its request body into a unique column.
type orderRoute struct {
	db      *postgres.Store
	schema  string
	handler http.Handler
}

func newOrderRoute(t *testing.T, schema string, opts ...idempotency.TxOption) orderRoute {
	t.Helper()
	address := testservice.Postgres(t)

	schema = fmt.Sprintf("%s_%x", schema, os.Getpid())
	db, err := postgres.Open(t.Context(), postgres.Config{
		URL:     address,
		Schema:  schema,
		Migrate: true,
		Rand:    rand.NewPCG(1, 2), // The installation ID affects how index pages split.
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_, _ = db.Pool().Exec(context.Background(), "DROP SCHEMA "+schema+" CASCADE")
		_ = db.Close()
	})
	if _, err := db.Pool().Exec(t.Context(), "CREATE TABLE "+schema+".orders (body bytea PRIMARY KEY)"); err != nil {
		t.Fatal(err)
	}

	client, err := retryproof.New(db, retryproof.Config{Service: "orders"})
	if err != nil {
		t.Fatal(err)
	}
	keys := idempotency.New(client, idempotency.Config{
		Caller: func(*http.Request) (string, error) { return "user_12345", nil },
	})

	create := func(w http.ResponseWriter, r *http.Request, tx pgx.Tx) error {
		body, _ := io.ReadAll(r.Body)
		if _, err := tx.Exec(r.Context(), "INSERT INTO "+schema+".orders VALUES ($1)", body); err != nil {
			w.WriteHeader(http.StatusConflict)
			return nil //nolint:nilerr // leaves the transaction aborted, as many handlers do
		}

		w.Header().Set("Content-Type", "application/json")
		_, err := io.WriteString(w, `{"id":"pay_7","state":"SUCCEEDED","amount":3000,"currency":"USD"}`) // 65 bytes
		return err
	}
	return orderRoute{db: db, schema: schema, handler: keys.Tx(create, opts...)}
}

func (o orderRoute) post(t *testing.T, key, order, want int) {
	t.Helper()
	r := httptest.NewRequest(http.MethodPost, "/orders", strings.NewReader(fmt.Sprintf(`{"order":%d}`, order)))
	r.Header.Set(idempotency.HeaderKey, strconv.Itoa(key))

	w := httptest.NewRecorder()
	if o.handler.ServeHTTP(w, r); w.Code != want {
		t.Errorf("key %d: got %d %s, want %d", key, w.Code, w.Body, want)
	}
}

// postDistinct creates n orders from 8 goroutines.
func (o orderRoute) postDistinct(t *testing.T, n int) {
	var wg sync.WaitGroup
	for worker := range 8 {
		wg.Go(func() {
			for i := worker; i < n && !t.Failed(); i += 8 {
				o.post(t, i, i, http.StatusOK)
			}
		})
	}
	wg.Wait()
}

func TestHTTP_ClientErrorSurvivesAbortedTransaction(t *testing.T) {
	t.Parallel()
	o := newOrderRoute(t, "http_aborted")

	o.post(t, 1, 1, http.StatusOK)
	o.post(t, 2, 1, http.StatusConflict)
	o.post(t, 2, 1, http.StatusConflict)
	o.post(t, 2, 2, http.StatusOK)
}

func TestHTTP_SerializableUnrelatedKeysAllSucceed(t *testing.T) {
	t.Parallel()
	newOrderRoute(t, "http_serializable", idempotency.Serializable).postDistinct(t, 400)
}

func TestHTTP_BytesPerKey(t *testing.T) {
	t.Parallel()
	const keys = 8000 // enough to amortize the fixed pages of the table and its indexes
	o := newOrderRoute(t, "http_size")
	for i := range keys { // Concurrent inserts would make the server add empty pages in advance.
		o.post(t, i, i, http.StatusOK)
	}

	var total int
	row := o.db.Pool().QueryRow(t.Context(), "SELECT pg_total_relation_size('"+o.schema+".operations')")
	if err := row.Scan(&total); err != nil {
		t.Fatal(err)
	}

	t.Logf("%d bytes per key, including indexes", total/keys)
	if total/keys > 505 {
		t.Error("want at most 505")
	}

	// The keys stay when their responses expire.
	for pruned := 1; pruned > 0; {
		var err error
		pruned, err = store.Prune(t.Context(), o.db, time.Now().Add(31*24*time.Hour), retryproof.Tables(), nil)
		must(t, err)
	}

	// Rebuild the table without the space that later rows reuse. VACUUM FULL would keep the old versions of
	// the rows for as long as another test's snapshot can see them.
	_, err := o.db.Pool().Exec(t.Context(), fmt.Sprintf(`
		CREATE TABLE %[1]s.kept AS TABLE %[1]s.operations;
		TRUNCATE %[1]s.operations;
		INSERT INTO %[1]s.operations TABLE %[1]s.kept;
		REINDEX TABLE %[1]s.operations`, o.schema))
	must(t, err)

	var kept int
	query := fmt.Sprintf("SELECT count(*), pg_total_relation_size('%s.operations') FROM %[1]s.operations", o.schema)
	must(t, o.db.Pool().QueryRow(t.Context(), query).Scan(&kept, &total))
	t.Logf("%d bytes per key after its response has expired", total/keys)
	if kept != keys || total/keys > 220 {
		t.Errorf("got %d keys, want %d of at most 220 bytes", kept, keys)
	}
}
