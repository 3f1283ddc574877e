package txtest

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/retryproof/retryproof/idempotency"
)

// afterCommit sends one request three times to a wrapped handler: its COMMIT fails, then succeeds, and
// then the response is replayed. The registered function writes too, which needs SQLite's only writer.
func (s service[T]) afterCommit(t *testing.T) {
	const first = 9000
	runs, pushes := 0, 0
	keys := idempotency.New(s.Client, idempotency.Config{
		Caller: func(*http.Request) (string, error) { return "ann", nil },
	})
	handler := keys.TxMiddleware()(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		Must(t, s.AfterCommit(r.Context(), func(ctx context.Context) {
			pushes++
			Must(t, s.insert(ctx, first+pushes))
		}))
		runs++
		if runs == 1 {
			Must(t, s.insertOrphan(r.Context()))
		}
		w.WriteHeader(http.StatusCreated)
	}))

	for _, want := range []int{0, 1, 1} {
		r := httptest.NewRequest(http.MethodPost, "/orders", nil)
		r.Header.Set("Idempotency-Key", "3f2b8c1e-7a4d-4e9b-b6a0-5c1d2e3f4a5b")
		handler.ServeHTTP(httptest.NewRecorder(), r)
		s.wantRows(t, first, want)
	}
}
