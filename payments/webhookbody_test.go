package payments_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments"
)

// strict is a PSP that rejects webhooks without a signature header.
type strict struct{ payments.PSP }

func (strict) VerifyHeader(h http.Header, _ time.Time) error {
	if h.Get("Stripe-Signature") == "" {
		return retryproof.Reject(retryproof.CodeUnauthorized, "no signature", nil)
	}
	return nil
}

// readFunc adapts a function to io.Reader.
type readFunc func([]byte) (int, error)

func (f readFunc) Read(b []byte) (int, error) { return f(b) }

func TestWebhook_UnsignedBodyIsNotRead(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.deps.PSP = strict{w.deps.PSP} })
	r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/webhooks/psp", readFunc(func([]byte) (int, error) {
		t.Error("the body was read")
		return 0, errors.New("no")
	}))
	response := httptest.NewRecorder()
	w.system.Handler().ServeHTTP(response, r)
	if response.Code != http.StatusBadRequest {
		t.Errorf("got %d %s, want 400", response.Code, response.Body)
	}
}

// Small bodies, like the processor's own, are not affected by the limit.
func TestWebhook_LimitsConcurrentLargeBodies(t *testing.T) {
	t.Parallel()
	const most = 16
	w := newWorld(t)
	post := func(body io.Reader) int {
		response := httptest.NewRecorder()
		w.system.Handler().ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/webhooks/psp", body))
		return response.Code
	}
	held, release, ended := make(chan struct{}), make(chan struct{}), make(chan int)
	for range most {
		go func() {
			sent := false
			ended <- post(io.MultiReader(strings.NewReader(strings.Repeat("x", 32<<10)), readFunc(func([]byte) (int, error) {
				if !sent {
					sent = true
					held <- struct{}{}
					<-release
				}
				return 0, io.EOF
			})))
		}()
	}
	for range most {
		<-held
	}
	if got := post(strings.NewReader(strings.Repeat("x", 32<<10+1))); got != http.StatusServiceUnavailable {
		t.Errorf("one more: got %d, want 503", got)
	}
	if got := post(strings.NewReader("{}")); got != http.StatusBadRequest {
		t.Errorf("a small one: got %d, want 400", got)
	}
	close(release)
	for range most {
		if got := <-ended; got != http.StatusBadRequest {
			t.Errorf("one of them: got %d, want 400", got)
		}
	}
	if got := post(strings.NewReader(strings.Repeat("x", 64<<10))); got != http.StatusBadRequest {
		t.Errorf("afterwards: got %d, want 400", got)
	}
}
