package idempotency_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/retryproof/retryproof/idempotency"
)

func newKeyless(t *testing.T, handler http.HandlerFunc) http.Handler {
	return newFixture(t, idempotency.Config{}, handler, idempotency.OptionalKey()).next
}

func TestKeyless_PanicIsNeverSentAsSuccess(t *testing.T) {
	t.Parallel()
	eachHandlerMode(t, func(t *testing.T, m mode) {
		w := m.fixture(t, idempotency.Config{}, func(rw http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(rw, "first part")
			panic("out of range")
		}, idempotency.OptionalKey())

		if status, _, err := fetchRequest(t, swallowPanics(w.next), req{}, false); status != 500 {
			t.Errorf("got %d, %v, want 500", status, err)
		}
	})
}

func TestKeyless_PanicBreaksAStream(t *testing.T) {
	t.Parallel()
	for _, http2 := range []bool{false, true} {
		h := newKeyless(t, func(rw http.ResponseWriter, _ *http.Request) {
			flush(rw, "first part")
			panic("out of range")
		})
		if _, body, err := fetchRequest(t, swallowPanics(h), req{}, http2); err == nil {
			t.Errorf("HTTP/2 is %v: got the complete response %q, want a broken one", http2, body)
		}
	}
}

// No deadline ends such a stream, so its handler has to learn that the client is gone.
func TestKeyless_StreamEndsWithItsClient(t *testing.T) {
	t.Parallel()
	for name, await := range map[string]func(http.ResponseWriter){
		"Write": func(w http.ResponseWriter) {
			for err := error(nil); err == nil; {
				_, err = w.Write(make([]byte, 4096))
			}
		},
		"Flush": func(w http.ResponseWriter) {
			for http.NewResponseController(w).Flush() == nil {
				_, _ = w.Write(make([]byte, 4096))
			}
		},
		"CloseNotify": func(w http.ResponseWriter) { <-w.(interface{ CloseNotify() <-chan bool }).CloseNotify() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ended := make(chan struct{})
			server := httptest.NewServer(newKeyless(t, func(rw http.ResponseWriter, _ *http.Request) {
				defer close(ended)
				flush(rw, "first part")
				await(rw)
			}))
			defer server.Close()

			resp, err := server.Client().Do(forServer(t, server, req{}))
			if err != nil {
				t.Fatal(err)
			}
			_ = resp.Body.Close()
			<-ended
		})
	}
}

func TestKeyless_MayHijack(t *testing.T) {
	t.Parallel()
	h := newKeyless(t, func(rw http.ResponseWriter, _ *http.Request) {
		conn, _, err := http.NewResponseController(rw).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		_, _ = io.WriteString(conn, "HTTP/1.0 201 Created\r\n\r\nraw")
		_ = conn.Close()
	})

	if status, body, err := fetchRequest(t, h, req{}, false); status != 201 || body != "raw" {
		t.Errorf("got %d %q, %v, want the raw response", status, body, err)
	}
}

func TestKeyless_SilenceLeavesTheStatusToEarlierMiddleware(t *testing.T) {
	t.Parallel()
	got := httptest.NewRecorder()
	h := newKeyless(t, func(rw http.ResponseWriter, _ *http.Request) { rw.Header().Set("X-Order", "7") })

	h.ServeHTTP(got, req{}.request())
	got.WriteHeader(http.StatusGatewayTimeout)
	if got.Code != http.StatusGatewayTimeout || got.Header().Get("X-Order") != "7" {
		t.Errorf("got %d %v, want 504 with the handler's header", got.Code, got.Header())
	}
}
