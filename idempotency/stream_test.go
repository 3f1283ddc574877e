package idempotency_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

// swallowPanics recovers without responding, as Sentry's middleware does by default.
func swallowPanics(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() { _ = recover() }()
		next.ServeHTTP(w, r)
	})
}

// fetch sends the request with the key K1 over a real connection. The error is that of a broken response.
func fetch(t *testing.T, h http.Handler, http2 bool) (status int, body string, _ error) {
	t.Helper()
	return fetchRequest(t, h, req{key: "K1"}, http2)
}

func fetchRequest(t *testing.T, h http.Handler, r req, http2 bool) (status int, body string, _ error) {
	t.Helper()
	server := httptest.NewUnstartedServer(h)
	defer server.Close()
	if server.EnableHTTP2 = http2; http2 {
		server.StartTLS()
	} else {
		server.Start()
	}

	resp, err := server.Client().Do(forServer(t, server, r))
	if err != nil {
		return 0, "", err
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text), err
}

func flush(w http.ResponseWriter, text string) {
	_, _ = io.WriteString(w, text)
	_ = http.NewResponseController(w).Flush()
}

func TestPanic_IsNeverSentAsSuccess(t *testing.T) {
	t.Parallel()
	eachHandlerMode(t, func(t *testing.T, m mode) {
		w := m.fixture(t, idempotency.Config{}, func(rw http.ResponseWriter, _ *http.Request) {
			rw.WriteHeader(http.StatusCreated)
			panic("out of range")
		})
		if status, _, err := fetch(t, swallowPanics(w.next), false); status != http.StatusInternalServerError {
			t.Errorf("got %d, %v, want 500", status, err)
		}
	})
}

func TestPanic_AbortHandlerStillBreaksTheConnection(t *testing.T) {
	t.Parallel()
	eachHandlerMode(t, func(t *testing.T, m mode) {
		w := m.fixture(t, idempotency.Config{}, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
		if status, _, err := fetch(t, w.next, false); err == nil {
			t.Errorf("got the status %d, want a broken connection", status)
		}
	})
}

func TestPanic_BreaksAStream(t *testing.T) {
	t.Parallel()
	for _, http2 := range []bool{false, true} {
		w := newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, _ *http.Request) {
			flush(rw, "first part")
			panic("out of range")
		})
		if _, body, err := fetch(t, swallowPanics(w.next), http2); err == nil {
			t.Errorf("HTTP/2 is %v: got the complete response %q, want a broken one", http2, body)
		}
	}
}

func TestStream_CutByTheDeadlineIsUnknown(t *testing.T) {
	t.Parallel()
	for name, await := range map[string]func(ctx context.Context, timeOut func()){
		"checks Err": func(ctx context.Context, timeOut func()) {
			timeOut()
			for ctx.Err() == nil {
				<-ctx.Done()
			}
		},
		"waits for an earlier Done": func(ctx context.Context, timeOut func()) {
			done := ctx.Done()
			timeOut()
			<-done
		},
		"uses a derived context": func(ctx context.Context, timeOut func()) {
			upstream, cancel := context.WithCancel(ctx)
			defer cancel()
			timeOut()
			<-upstream.Done()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, http2 := range []bool{false, true} {
				var w *fixture
				w = newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, r *http.Request) {
					flush(rw, "data: 1\n\n")
					await(r.Context(), func() { w.clock.Advance(timeout) })
				})

				if _, body, err := fetch(t, w.next, http2); err == nil {
					t.Errorf("HTTP/2 is %v: got the complete response %q, want a broken one", http2, body)
				}
				wantResponse(t, w.send(req{key: "K1"}), 503, retrytype.CodeUnknown)
				w.wantRuns(1)
				w.wantLog("External.Timeout")
			}
		})
	}
}

func TestStream_CutBehindAWriterWithoutUnwrapBreaks(t *testing.T) {
	t.Parallel()
	var w *fixture
	w = newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, r *http.Request) {
		flush(rw, "first part")
		w.clock.Advance(timeout)
		<-r.Context().Done()
	})
	logging := http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		w.next.ServeHTTP(struct {
			http.ResponseWriter
			http.Flusher
		}{rw, rw.(http.Flusher)}, r)
	})

	if _, body, err := fetch(t, logging, false); err == nil {
		t.Errorf("got the complete response %q, want a broken one", body)
	}
}

func TestStream_CutBeforeItWasFlushedIsUnknown(t *testing.T) {
	t.Parallel()
	var w *fixture
	w = newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(rw, "first part")
		w.clock.Advance(timeout)
		<-r.Context().Done()
	})

	wantResponse(t, w.send(req{key: "K1"}), 503, retrytype.CodeUnknown)
	wantResponse(t, w.send(req{key: "K1"}), 503, retrytype.CodeUnknown)
}

func TestStream_CutAfterAReportedSuccessLosesItsBody(t *testing.T) {
	t.Parallel()
	for _, flushes := range []bool{false, true} {
		var w *fixture
		w = newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, r *http.Request) {
			report(r, nil)
			_, _ = io.WriteString(rw, "first part")
			if flushes {
				flush(rw, "")
			}
			w.clock.Advance(timeout)
			<-r.Context().Done()
		})

		if _, body, err := fetch(t, w.next, false); (err != nil) != flushes || !flushes && body == "first part" {
			t.Errorf("flushes is %v: got %q, %v, want a broken stream or a summary", flushes, body, err)
		}
		retry := w.send(req{key: "K1"})
		if retry.StatusCode != 200 || retry.Header.Get(idempotency.HeaderBody) == "" {
			t.Errorf("flushes is %v: got %d %q, want a success without its body", flushes, retry.StatusCode, bodyOf(t, retry))
		}
		w.wantRuns(1)
	}
}

func TestStream_LongAndCompleteIsReplayed(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		limit  time.Duration
		finish func(http.ResponseWriter, *http.Request)
	}{
		"ignores its context": {finish: func(http.ResponseWriter, *http.Request) {}},
		"has a longer Timeout": {limit: time.Minute, finish: func(_ http.ResponseWriter, r *http.Request) {
			if err := r.Context().Err(); err != nil {
				t.Error(err)
			}
		}},
		"reports its success": {finish: func(_ http.ResponseWriter, r *http.Request) {
			<-r.Context().Done()
			report(r, nil)
		}},
		"is complete JSON": {finish: func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var w *fixture
			external := idempotency.External{Repeat: retryproof.Never(), Timeout: test.limit}
			w = newExternal(t, external, func(rw http.ResponseWriter, r *http.Request) {
				if name == "is complete JSON" {
					rw.Header().Set("Content-Type", "application/json")
				}
				flush(rw, "[1,")
				w.clock.Advance(3 * timeout)
				test.finish(rw, r)
				flush(rw, "2]")
			})

			for range 2 {
				if status, body, err := fetch(t, w.next, false); status != 200 || body != "[1,2]" || err != nil {
					t.Errorf("got %d %q, %v, want the whole stream", status, body, err)
				}
			}
			w.wantRuns(1)
		})
	}
}

func TestExternal_RejectsNegativeTimeout(t *testing.T) {
	t.Parallel()
	w := newBase(t, newDB(), idempotency.Config{})
	_, err := w.keys.Middleware("test", idempotency.External{Repeat: retryproof.Never(), Timeout: -1})
	if retrytype.CodeOf(err) != retrytype.CodeInvalid {
		t.Errorf("got %v, want CodeInvalid", err)
	}
}
