package bboltstore_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/bbolt"

	"github.com/retryproof/retryproof"
	bboltstore "github.com/retryproof/retryproof/examples/store-bbolt"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/outbox"
)

// A shop keeps its orders in a bucket of its own. Who taps twice has ordered once.
func Example() {
	dir, err := os.MkdirTemp("", "shop")
	if err != nil {
		panic(err)
	}
	defer func() { _ = os.RemoveAll(dir) }()

	db, err := bboltstore.Open(filepath.Join(dir, "shop.db"), idempotency.Tables())
	if err != nil {
		panic(err)
	}
	defer func() { _ = db.Close() }()
	keys, err := idempotency.New(db, idempotency.Config{Caller: func(*http.Request) (string, error) { return "u1", nil }})
	if err != nil {
		panic(err)
	}
	order := keys.Tx(func(w http.ResponseWriter, r *http.Request, tx *bbolt.Tx) error {
		orders, err := tx.CreateBucketIfNotExists([]byte("orders"))
		if err != nil {
			return err
		}
		n, _ := orders.NextSequence()
		if err := orders.Put(fmt.Append(nil, n), []byte("3 tickets")); err != nil {
			return err
		}
		fmt.Fprintln(w, "order", n)
		placed := retryproof.Event{ID: fmt.Sprintf("order_%d:PLACED", n), Group: "shop", Body: []byte("{}"), At: time.Now()}
		return outbox.In(db.Within(tx)).Publish(r.Context(), placed)
	})

	for range 2 {
		r := httptest.NewRequest(http.MethodPost, "/orders", strings.NewReader("3"))
		r.Header.Set("Idempotency-Key", "K1")
		w := httptest.NewRecorder()
		order.ServeHTTP(w, r)
		fmt.Print(w.Body)
	}
	events, err := outbox.In(db).Stats(context.Background())
	fmt.Println(events.Waiting, "event waits", err)
	// Output:
	// order 1
	// order 1
	// 1 event waits <nil>
}
