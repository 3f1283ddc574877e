package idempotency_test

import (
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
)

// case 9: the path is a part of the endpoint, so it has a limit like the key.
func TestAnEndpointThatNoStoreHoldsIsRefusedForGood(t *testing.T) {
	t.Parallel()
	w := newWorld(t, idempotency.Config{}, ok("done"))
	for range 2 {
		r := ask{key: "K1"}.request()
		r.URL.Path = "/" + strings.Repeat("7", 6000)
		r.RequestURI = r.URL.Path
		rec := httptest.NewRecorder()
		w.next.ServeHTTP(rec, r)
		wantAnswer(t, rec.Result(), 400, retryproof.CodeInvalid)
	}
	w.wantRuns(0)
	if got := w.seen.of(effect.ObservedFirst); got != 0 {
		t.Errorf("claims: got %d, want 0", got)
	}
}
