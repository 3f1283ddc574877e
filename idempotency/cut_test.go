package idempotency_test

import (
	"context"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

// wantReplay checks that a retry gets the stored response with the status, or an unknown outcome for zero.
func wantReplay(t *testing.T, w *fixture, status int) {
	t.Helper()
	w.send(req{key: "K1"})
	retry := w.send(req{key: "K1"})
	if status == 0 {
		wantResponse(t, retry, 503, retrytype.CodeUnknown)
	} else if retry.StatusCode != status {
		t.Errorf("got %d %q, want %d", retry.StatusCode, bodyOf(t, retry), status)
	}
	w.wantRuns(1)
}

func TestCut_ResponseIsStoredOnlyIfItShowsItsEnd(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		status                    int
		length, contentType, body string
		stored                    bool
	}{
		"has its length":        {status: 200, length: "4", body: "abcd", stored: true},
		"has the length zero":   {status: 200, length: "0", stored: true},
		"lacks its length":      {status: 200, length: "5", body: "abcd"},
		"JSON lacks its length": {status: 200, length: "3", contentType: "application/json", body: "12"},
		"whole JSON":            {status: 200, contentType: "application/json", body: "[1]", stored: true},
		"cut JSON":              {status: 200, contentType: "application/json", body: "[1,"},
		"text that is JSON":     {status: 200, contentType: "text/plain", body: "12"},
		"empty stream":          {status: 200},
		"no content":            {status: 204, stored: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var w *fixture
			w = newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, r *http.Request) {
				rw.Header().Set("Content-Length", test.length)
				rw.Header().Set("Content-Type", test.contentType)
				rw.WriteHeader(test.status)
				_, _ = io.WriteString(rw, test.body)

				w.clock.Advance(timeout)
				<-r.Context().Done()
			})

			if test.stored {
				wantReplay(t, w, test.status)
			} else {
				wantReplay(t, w, 0)
			}
		})
	}
}

func TestCut_DependsOnWhetherTheHandlerHasStoppedForItsContext(t *testing.T) {
	t.Parallel()
	type handler struct {
		ctx   context.Context //nolint:containedctx // that of the request
		write func()
		pass  func(time.Duration)
	}
	for name, test := range map[string]struct {
		run  func(handler)
		want int
	}{
		"ends in time": {want: 200, run: func(h handler) {
			h.ctx.Done()
			h.write()
		}},
		"begins after the deadline": {want: 200, run: func(h handler) {
			h.pass(timeout)
			<-h.ctx.Done()
			h.write()
		}},
		"checks only before the deadline": {want: 200, run: func(h handler) {
			h.write()
			_, _ = h.ctx.Err(), h.ctx.Value(http.ServerContextKey)
			h.pass(timeout)
		}},
		"writes on for a second": {want: 200, run: func(h handler) {
			h.ctx.Done()
			h.write()
			h.pass(timeout + time.Second)
			h.write()
		}},
		"writes a last part": {run: func(h handler) {
			done := h.ctx.Done()
			h.write()
			h.pass(timeout + time.Second/2)
			<-done
			h.write()
		}},
		"waits late, and then writes": {run: func(h handler) {
			h.write()
			h.pass(2 * timeout)
			<-h.ctx.Done()
			h.write()
		}},
		"waits for a derived context, and then writes": {run: func(h handler) {
			upstream, cancel := context.WithCancel(h.ctx)
			defer cancel()
			h.write()
			h.pass(2 * timeout)
			<-upstream.Done()
			h.write()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, repeat := range []retryproof.Repeat{retryproof.Never(), retryproof.Within(time.Hour)} {
				var w *fixture
				w = newExternal(t, idempotency.External{Repeat: repeat}, func(rw http.ResponseWriter, r *http.Request) {
					write := func() { _, _ = io.WriteString(rw, "part\n") }
					test.run(handler{r.Context(), write, w.clock.Advance})
				})
				if got := w.send(req{key: "K1"}).StatusCode; (got == 200) != (test.want == 200) {
					t.Errorf("%v: got %d, want a success: %v", repeat, got, test.want == 200)
				}
			}
		})
	}
}

// Over HTTP/2, a request that is still running a moment after its context has ended may be sent again.
func TestCut_DerivedContextEndsWithTheHandlersUnderNever(t *testing.T) {
	t.Parallel()
	var w *fixture
	w = newExternal(t, idempotency.External{Repeat: retryproof.Never()}, func(_ http.ResponseWriter, r *http.Request) {
		upstream, cancel := context.WithCancel(r.Context())
		defer cancel()
		w.clock.Advance(timeout)
		for r.Context().Err() == nil {
			<-r.Context().Done()
		}
		if upstream.Err() == nil {
			t.Error("the derived context has not ended yet")
		}
	})
	w.send(req{key: "K1"})
}

func TestCut_ClientGetsWhatTheHandlerWroteBeforeTheBreak(t *testing.T) {
	t.Parallel()
	var w *fixture
	w = newFixture(t, idempotency.Config{}, func(rw http.ResponseWriter, r *http.Request) {
		flush(rw, "part\n")
		w.clock.Advance(timeout)
		<-r.Context().Done()
		_, _ = io.WriteString(rw, "timed out")
	})

	if _, body, err := fetch(t, w.next, false); err == nil || body != "part\ntimed out" {
		t.Errorf("got %q, %v, want both parts and a broken response", body, err)
	}
}
