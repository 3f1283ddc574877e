package idempotency_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func newShopKeys() *idempotency.Keys[store.DB] {
	client, _ := retryproof.New(memory.New(), retryproof.Config{Service: "shop"})
	return idempotency.New(client, idempotency.Config{Caller: userID})
}

func placeOrder(w http.ResponseWriter, _ *http.Request, _ store.DB) error {
	fmt.Println("creating the order")
	w.WriteHeader(http.StatusCreated)
	return nil
}

// postAndPrint sends one request, with an Idempotency-Key unless key is empty.
func postAndPrint(handler http.Handler, target, key, body string) {
	r := httptest.NewRequest(http.MethodPost, target, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	if key != "" {
		r.Header.Set("Idempotency-Key", key)
	}

	w := httptest.NewRecorder()
	handler.ServeHTTP(w, r)
	fmt.Println(w.Code)
}

// An existing handler needs no change if its queries use the store's Pool and the request's context.
func ExampleKeys_TxMiddleware() {
	keys, mux := newShopKeys(), http.NewServeMux()
	existingHandler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Println("creating the order")
		w.WriteHeader(http.StatusCreated)
	})

	idempotent := keys.TxMiddleware()
	mux.Handle("POST /orders", idempotent(existingHandler))

	postAndPrint(mux, "/orders", "K1", `{}`)
	postAndPrint(mux, "/orders", "K1", `{}`)
	// Output:
	// creating the order
	// 201
	// 201
}

// Requests without a key are accepted, and each of them runs.
func ExampleOptionalKey() {
	keys, mux := newShopKeys(), http.NewServeMux()
	mux.Handle("POST /orders", keys.Tx(placeOrder, idempotency.OptionalKey()))

	postAndPrint(mux, "/orders", "", `{}`)
	postAndPrint(mux, "/orders", "", `{}`)
	// Output:
	// creating the order
	// 201
	// creating the order
	// 201
}

// A retry may have another timestamp, but not another item.
func ExampleIgnoreFields() {
	keys, mux := newShopKeys(), http.NewServeMux()
	mux.Handle("POST /orders", keys.Tx(placeOrder, idempotency.IgnoreFields("sent_at")))

	postAndPrint(mux, "/orders", "K1", `{"item": "tea", "sent_at": "12:00"}`)
	postAndPrint(mux, "/orders", "K1", `{"item": "tea", "sent_at": "12:01"}`)
	postAndPrint(mux, "/orders", "K1", `{"item": "jam", "sent_at": "12:02"}`)
	// Output:
	// creating the order
	// 201
	// 201
	// 422
}

func ExampleWithKey() {
	keys, mux := newShopKeys(), http.NewServeMux()
	keyInBody := func(_ *http.Request, body []byte) (string, error) {
		var order struct{ ID string }
		err := json.Unmarshal(body, &order)
		return order.ID, err
	}
	mux.Handle("POST /orders", keys.Tx(placeOrder, idempotency.WithKey(keyInBody)))

	postAndPrint(mux, "/orders", "", `{"id": "order-17"}`)
	postAndPrint(mux, "/orders", "", `{"id": "order-17"}`)
	// Output:
	// creating the order
	// 201
	// 201
}

// A retry is recognized at either path.
func ExampleWithEndpoint() {
	keys, mux := newShopKeys(), http.NewServeMux()
	endpoint := idempotency.WithEndpoint(func(*http.Request) string { return "POST /orders" })
	mux.Handle("POST /orders", keys.Tx(placeOrder, endpoint))
	mux.Handle("POST /v1/orders", keys.Tx(placeOrder, endpoint))

	postAndPrint(mux, "/orders", "K1", `{}`)
	postAndPrint(mux, "/v1/orders", "K1", `{}`)
	// Output:
	// creating the order
	// 201
	// 201
}

// A status check voids an unused key, so the delayed request cannot run.
func ExampleWithStatusCheck() {
	keys, mux := newShopKeys(), http.NewServeMux()
	mux.Handle("POST /orders", keys.Tx(placeOrder, idempotency.WithStatusCheck()))

	postAndPrint(mux, "/orders?idempotency=resolve", "K1", "")
	postAndPrint(mux, "/orders", "K1", `{}`)
	// Output:
	// 200
	// 409
}

// WriteError gives the route's own errors the format of the API's other errors.
func ExampleConfig_writeError() {
	client, _ := retryproof.New(memory.New(), retryproof.Config{Service: "shop"})
	keys := idempotency.New(client, idempotency.Config{
		Caller: userID,
		WriteError: func(w http.ResponseWriter, _ *http.Request, p idempotency.Problem) {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(p.Status)
			_ = json.NewEncoder(w).Encode(map[string]any{"error": p.Code, "message": p.Title})
		},
	})

	w := httptest.NewRecorder()
	keys.Tx(placeOrder).ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/orders", nil))
	fmt.Print(w.Code, " ", w.Body)
	// Output: 400 {"error":"key-missing","message":"An idempotency key is required"}
}
