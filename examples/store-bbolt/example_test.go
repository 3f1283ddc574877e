package bboltstore_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/retryproof/retryproof"
	bboltstore "github.com/retryproof/retryproof/examples/store-bbolt"
	"github.com/retryproof/retryproof/idempotency"
)

// The application stores orders in its own bucket. A retried request creates only one.
func Example() {
	dir, err := os.MkdirTemp("", "shop")
	if err != nil {
		panic(err)
	}
	defer func() { _ = os.RemoveAll(dir) }()

	db, err := bboltstore.Open(filepath.Join(dir, "shop.db"))
	if err != nil {
		panic(err)
	}
	defer func() { _ = db.Close() }()

	client, err := retryproof.New(db, retryproof.Config{Service: "orders"})
	if err != nil {
		panic(err)
	}
	keys := idempotency.New(client, idempotency.Config{
		Caller: func(*http.Request) (string, error) { return "u1", nil },
	})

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
		return client.Publish(r.Context(), tx, retryproof.Event{Type: "order.placed", Body: []byte("{}")})
	})

	for range 2 {
		r := httptest.NewRequest(http.MethodPost, "/orders", strings.NewReader("3"))
		r.Header.Set("Idempotency-Key", "K1")
		w := httptest.NewRecorder()
		order.ServeHTTP(w, r)
		fmt.Print(w.Body)
	}

	stats, err := client.Stats(context.Background())
	fmt.Println("events:", stats.OutboxEvents, err)
	// Output:
	// order 1
	// order 1
	// events: 1 <nil>
}
