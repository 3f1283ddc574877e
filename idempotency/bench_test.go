package idempotency_test

import (
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/store/memory"
)

// discard is a response writer with almost no cost.
type discard http.Header

func (d discard) Header() http.Header       { return http.Header(d) }
func (discard) Write(p []byte) (int, error) { return len(p), nil }
func (discard) WriteHeader(int)             {}

// BenchmarkRoutes serves small JSON requests on the memory store. x/bare is the time relative to the
// unprotected handler in the same run.
func BenchmarkRoutes(b *testing.B) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusCreated)
		_, _ = io.WriteString(w, `{"id":"pay_7","state":"SUCCEEDED","amount":3000,"currency":"USD"}`)
	})

	var bare float64
	b.Run("bare", func(b *testing.B) { bare = serveLoop(b, handler, false) })

	for _, m := range []mode{modeTx, modeMiddleware} {
		for _, kind := range []string{"first", "replay"} {
			b.Run(string(m)+"/"+kind, func(b *testing.B) {
				rp, err := retryproof.New(memory.New(), retryproof.Config{Service: "bench"})
				if err != nil {
					b.Fatal(err)
				}

				w := &fixture{t: b, keys: idempotency.New(rp, idempotency.Config{Caller: bearer})}
				if took := serveLoop(b, m.wrap(w, "bench", handler), kind == "first"); bare > 0 {
					b.ReportMetric(took/bare, "x/bare")
				}
			})
		}
	}
}

// serveLoop runs the benchmark and returns the nanoseconds per request.
func serveLoop(b *testing.B, handler http.Handler, newKeys bool) float64 {
	const text = `{"order_id":"42","amount":3000,"currency":"USD","payment_method":"pm_1","note":"benchmark"}`
	w, r, body := discard{}, req{key: "K", body: text}.request(), new(strings.Reader)
	r.Body = io.NopCloser(body)

	b.ReportAllocs()
	for n := 0; b.Loop(); n++ {
		clear(w)
		body.Reset(text)
		if newKeys {
			r.Header.Set(idempotency.HeaderKey, strconv.Itoa(n))
		}
		handler.ServeHTTP(w, r)
	}
	return float64(b.Elapsed()) / float64(b.N)
}
