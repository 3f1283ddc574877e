package idempotency_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// pusher is a writer that supports HTTP/2 push.
type pusher struct {
	*httptest.ResponseRecorder
	pushed *[]string
}

func (p pusher) Push(target string, _ *http.PushOptions) error {
	*p.pushed = append(*p.pushed, target)
	return nil
}

type wrapped struct{ http.ResponseWriter }

func (w wrapped) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func TestWriter_ImplementsOptionalInterfaces(t *testing.T) {
	t.Parallel()
	var closed <-chan bool
	w := newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, _ *http.Request) {
		deadlines, ok := rw.(interface {
			SetReadDeadline(time.Time) error
			SetWriteDeadline(time.Time) error
			EnableFullDuplex() error
			FlushError() error
		})
		if !ok {
			t.Fatal("the writer has no deadlines")
		}
		soon := time.Now().Add(time.Minute)
		for name, err := range map[string]error{
			"SetReadDeadline":  deadlines.SetReadDeadline(soon),
			"SetWriteDeadline": deadlines.SetWriteDeadline(soon),
			"EnableFullDuplex": deadlines.EnableFullDuplex(),
			"by controller":    http.NewResponseController(rw).SetWriteDeadline(soon),
		} {
			if err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		if err := rw.(http.Pusher).Push("/style.css", nil); err == nil {
			t.Error("HTTP/1.1 cannot push")
		}
		closed = rw.(http.CloseNotifier).CloseNotify() //nolint:staticcheck // frameworks ask for it
		select {
		case <-closed:
			t.Error("CloseNotify fired while the handler was running")
		default:
		}
		_, _ = rw.(io.StringWriter).WriteString("a")
		_, _ = rw.(io.ReaderFrom).ReadFrom(strings.NewReader("b"))
		rw.(http.Flusher).Flush()
		_, _ = rw.Write([]byte("c"))
	})

	server := httptest.NewServer(w.next)
	defer server.Close()
	for range 2 {
		resp, err := server.Client().Do(forServer(t, server, req{key: "K1"}))
		if err != nil {
			t.Fatal(err)
		}
		if got := bodyOf(t, resp); got != "abc" {
			t.Errorf("got %q, want abc", got)
		}
		_ = resp.Body.Close()
	}
	<-closed // must not block once the handler has returned
	w.wantRuns(1)
}

func TestWriter_ForwardsPush(t *testing.T) {
	t.Parallel()
	var pushed []string
	w := newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, _ *http.Request) {
		if err := rw.(http.Pusher).Push("/style.css", nil); err != nil {
			t.Error(err)
		}
	})

	w.next.ServeHTTP(wrapped{pusher{httptest.NewRecorder(), &pushed}}, req{key: "K1"}.request())
	if len(pushed) != 1 {
		t.Errorf("got %q pushed, want the style sheet", pushed)
	}
}

func TestWriter_RejectsHijack(t *testing.T) {
	t.Parallel()
	var got error
	w := newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, _ *http.Request) {
		_, _, got = http.NewResponseController(rw).Hijack()
		rw.WriteHeader(http.StatusInternalServerError)
	})

	wantResponse(t, w.send(req{key: "K1"}), 500, "")
	if !errors.Is(got, http.ErrNotSupported) {
		t.Errorf("got %v, want %v", got, http.ErrNotSupported)
	}
	w.wantState(retrytype.StateUnknown)
}

// nonFlusher is a writer that cannot flush, like that of http.TimeoutHandler.
type nonFlusher struct{ http.ResponseWriter }

// failingFlusher has a flush method that always fails.
type failingFlusher struct{ http.ResponseWriter }

func (failingFlusher) FlushError() error { return http.ErrNotSupported }

func TestWriter_BuffersIfFlushIsUnsupported(t *testing.T) {
	t.Parallel()

	for name, wrap := range map[string]func(http.ResponseWriter) http.ResponseWriter{
		"no flush": func(rw http.ResponseWriter) http.ResponseWriter { return nonFlusher{rw} },
		"rejected": func(rw http.ResponseWriter) http.ResponseWriter { return failingFlusher{rw} },
	} {
		w := newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, _ *http.Request) {
			err := http.NewResponseController(rw).Flush()
			if !errors.Is(err, http.ErrNotSupported) {
				t.Errorf("%s: flush: got %v, want %v", name, err, http.ErrNotSupported)
			}
			_, _ = io.WriteString(rw, "one,")
			rw.(http.Flusher).Flush()
			_, _ = io.WriteString(rw, "two")
		})
		inner := w.next
		w.next = http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) { inner.ServeHTTP(wrap(rw), r) })
		for range 2 {
			if got := bodyOf(t, w.send(req{key: "K1"})); got != "one,two" {
				t.Errorf("%s: got %q, want one,two", name, got)
			}
		}
		w.wantRuns(1)
	}
}

func TestWriter_FlushesThroughWrappers(t *testing.T) {
	t.Parallel()
	w := newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, _ *http.Request) {
		if err := http.NewResponseController(rw).Flush(); err != nil {
			t.Error(err)
		}
	})

	rec := httptest.NewRecorder()
	w.next.ServeHTTP(wrapped{rec}, req{key: "K1"}.request())
	if !rec.Flushed {
		t.Error("the flush did not come through")
	}
}

// frameworkWriter reports its status like the writers of gin and negroni.
type frameworkWriter struct{ *httptest.ResponseRecorder }

func (w frameworkWriter) Status() int   { return w.Code }
func (w frameworkWriter) Written() bool { return w.Body.Len() > 0 }

func TestWriter_DetectsBypassedRecorder(t *testing.T) {
	t.Parallel()
	eachHandlerMode(t, func(t *testing.T, m mode) {
		outer := frameworkWriter{httptest.NewRecorder()}
		w := m.fixture(t, idempotency.Config{}, func(http.ResponseWriter, *http.Request) {
			http.Error(outer, "declined", http.StatusPaymentRequired)
		})
		w.next.ServeHTTP(outer, req{key: "K1"}.request())

		resp := w.send(req{key: "K1"})
		wantStored(t, resp, 402, true)
		if got := resp.Header.Get(idempotency.HeaderBody); got != "not-kept" {
			t.Errorf("%s = %q, want not-kept", idempotency.HeaderBody, got)
		}
	})
}

// Gin's c.Status sets a status without sending it.
func TestWriter_BypassedErrorStatusRollsBack(t *testing.T) {
	t.Parallel()
	outer := frameworkWriter{httptest.NewRecorder()}
	w := newTx(t, func(http.ResponseWriter, *http.Request, store.DB) error {
		outer.Code = http.StatusInternalServerError
		return nil
	})

	w.next.ServeHTTP(outer, req{key: "K1"}.request())
	w.wantEvents(0)
}

func TestWriter_UnusedFrameworkWriterKeepsTheResponse(t *testing.T) {
	t.Parallel()
	eachHandlerMode(t, func(t *testing.T, m mode) {
		w := m.fixture(t, idempotency.Config{}, func(rw http.ResponseWriter, _ *http.Request) {
			rw.Header().Set("Location", "/orders/1")
		})
		w.next.ServeHTTP(frameworkWriter{httptest.NewRecorder()}, req{key: "K1"}.request())

		resp := w.send(req{key: "K1"})
		wantStored(t, resp, 200, true)
		if got := resp.Header.Get(idempotency.HeaderBody); got != "" {
			t.Errorf("%s = %q, want none", idempotency.HeaderBody, got)
		}
	})
}
