package retryproof_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
)

// limitRequests returns middleware that serves at most limit requests at a time, and rejects the rest
// immediately. All the handlers that it wraps share the limit.
func limitRequests(limit int) func(http.Handler) http.Handler {
	inProgress := make(chan struct{}, limit)

	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			select {
			case inProgress <- struct{}{}:
				defer func() { <-inProgress }()
				next.ServeHTTP(w, r)
			default:
				w.Header().Set("Retry-After", "1")
				http.Error(w, "too many requests are in progress", http.StatusTooManyRequests)
			}
		})
	}
}

// A server that rejects the requests that it has no time for recovers from an overload, although its
// clients keep retrying.
func Example_limitRequests() {
	var waiting, finished sync.WaitGroup
	databaseIsBack := make(chan struct{})
	api := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { // your routes, with their idempotency middleware
		waiting.Done()
		<-databaseIsBack
	})
	health := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	cors := func(next http.Handler) http.Handler { return next } // your CORS middleware

	limit := limitRequests(100)
	mux := http.NewServeMux()
	mux.Handle("GET /healthz", health)
	mux.Handle("/", cors(limit(api)))

	send := func(method, path string) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, httptest.NewRequest(method, path, nil))
		return w
	}

	waiting.Add(100)
	for range 100 {
		finished.Go(func() { send(http.MethodPost, "/orders") })
	}
	waiting.Wait()

	rejected := send(http.MethodPost, "/orders")
	fmt.Println("one more order:", rejected.Code, "Retry-After", rejected.Header().Get("Retry-After"))
	fmt.Println("health check:", send(http.MethodGet, "/healthz").Code)

	close(databaseIsBack)
	finished.Wait()
	waiting.Add(1)
	fmt.Println("its retry:", send(http.MethodPost, "/orders").Code)
	// Output:
	// one more order: 429 Retry-After 1
	// health check: 200
	// its retry: 200
}
