package client

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

// plain hides the reader's type, so that http.NewRequest does not set GetBody.
func plain(text string) io.Reader { return struct{ io.Reader }{strings.NewReader(text)} }

func TestTransport_RejectsWrongContentLengthAndTrailers(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*http.Request){
		"truncated": func(r *http.Request) { r.ContentLength = 10 },
		"too long":  func(r *http.Request) { r.ContentLength = 3 },
		"over MaxBody and truncated": func(r *http.Request) {
			r.ContentLength = 2000
		},
		"trailers": func(r *http.Request) { r.Trailer = http.Header{"X-Sum": {"1"}} },
	} {
		s := newSender(t, Config{MaxBody: 1000}, status(201))
		r, _ := http.NewRequest(http.MethodPost, "https://api.example.com/", plain("12345"))
		change(r)
		_, err := s.transport.RoundTrip(r)
		if retrytype.CodeOf(err) != retrytype.CodeInvalid ||
			retrytype.OutcomeOf(err) != retrytype.NotDone || len(s.script.keys) != 0 ||
			len(s.pending()) != 0 {
			t.Errorf("%s: got %v after %d sends, want a rejection and nothing journaled", name, err, len(s.script.keys))
		}
	}
}

func TestTransport_SetsContentLength(t *testing.T) {
	t.Parallel()
	s := newSender(t, Config{}, broken, func(r *http.Request) (*http.Response, error) {
		if r.ContentLength != 5 || r.TransferEncoding != nil {
			t.Errorf("got length %d and %v, want 5 and no encoding", r.ContentLength, r.TransferEncoding)
		}
		return status(201)(r)
	})

	r, _ := http.NewRequest(http.MethodPost, "https://api.example.com/", plain("12345"))
	r.TransferEncoding = []string{"chunked"}
	if _, err := s.transport.RoundTrip(r); err != nil {
		t.Error(err)
	}
}

func TestTransport_BuffersBodyUpToMaxBody(t *testing.T) {
	t.Parallel()
	s := newSender(t, Config{MaxBody: int64(len(pay))}, broken, status(201))
	r, _ := http.NewRequest(http.MethodPost, "https://api.example.com/", strings.NewReader(pay))
	r.GetBody = func() (io.ReadCloser, error) { return nil, errors.New("unexpected GetBody call") }
	if _, err := s.transport.RoundTrip(r); err != nil || len(s.script.bodies) != 2 || s.script.bodies[1] != pay {
		t.Errorf("got %v and %q, want the body twice", err, s.script.bodies)
	}
}

func TestTransport_GetBodyFailureEndsCall(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		steps   []step
		have    int // successful GetBody calls; the first is for the fingerprint
		want    retrytype.Outcome
		pending int
	}{
		"before the first send": {nil, 1, retrytype.NotDone, 0},
		"after a lost one":      {[]step{broken}, 2, retrytype.Unknown, 1},
		"after a 429":           {[]step{status(429)}, 2, retrytype.NotDone, 0},
	} {
		s := newSender(t, Config{MaxBody: 10}, c.steps...)
		n := 0
		r, _ := http.NewRequest(http.MethodPost, "https://api.example.com/", bytes.NewReader([]byte(pay)))
		get := r.GetBody
		r.GetBody = func() (io.ReadCloser, error) {
			if n++; n > c.have {
				return nil, io.ErrClosedPipe
			}
			return get()
		}
		_, err := s.transport.RoundTrip(r)
		if !errors.Is(err, io.ErrClosedPipe) || retrytype.OutcomeOf(err) != c.want || n != c.have+1 ||
			len(s.pending()) != c.pending {
			t.Errorf("%s: got %v after %d tries to read, %d pending; want %v, %d, %d", name, err, n, len(s.pending()), c.want, c.have+1, c.pending)
		}
	}
}

func TestTransport_KeyedHeadCompletes(t *testing.T) {
	t.Parallel()
	n := 0
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		n++
		w.Header().Set("Content-Length", "5")
	}))
	t.Cleanup(srv.Close)
	transport, err := NewTransport(Config{Methods: []string{http.MethodHead}})
	if err != nil {
		t.Fatal(err)
	}

	r, _ := http.NewRequest(http.MethodHead, srv.URL, nil)
	resp, err := transport.RoundTrip(r)
	if err != nil || resp.StatusCode != http.StatusOK || n != 1 {
		t.Fatalf("got %v %v after %d sends, want 200 after one", resp, err, n)
	}
	if err := resp.Body.Close(); err != nil {
		t.Error(err)
	}
	if open, err := transport.Pending(context.Background()); len(open) != 0 || err != nil {
		t.Errorf("got %v %v, want it finished", open, err)
	}
}

func TestTransport_AttemptTimeoutLimitsOneSend(t *testing.T) {
	t.Parallel()
	var s *sender
	s = newSender(t, Config{AttemptTimeout: 5 * time.Second}, func(r *http.Request) (*http.Response, error) {
		return nil, s.clock.Sleep(r.Context(), time.Hour)
	}, status(201))
	if code, err := s.post("i", pay); code != 201 || err != nil {
		t.Fatalf("got %d %v, want 201 by the second send", code, err)
	}
	if got := s.clock.Now().Sub(start); got < 5*time.Second || got > 6*time.Second {
		t.Errorf("got %v, want 5 s and a pause", got)
	}
}

func TestTransport_RecordsOutcomeAfterCancel(t *testing.T) {
	t.Parallel()
	j := openJournal(t, filepath.Join(t.TempDir(), "j"))
	ctx, leave := context.WithCancel(WithIntent(context.Background(), "i"))
	s := newSender(t, Config{Journal: j}, func(r *http.Request) (*http.Response, error) {
		leave()
		return status(201)(r)
	})

	r, _ := http.NewRequestWithContext(ctx, http.MethodPost, "https://api.example.com/", strings.NewReader(pay))
	if _, err := s.transport.RoundTrip(r); err != nil || len(s.pending()) != 0 {
		t.Errorf("got %v, pending %v, want it done", err, s.pending())
	}
}

func TestTransport_RetriesShortResponse(t *testing.T) {
	t.Parallel()
	short := func(r *http.Request) (*http.Response, error) {
		resp, err := status(201)(r)
		resp.ContentLength = 10
		return resp, err
	}

	s := newSender(t, Config{MaxAttempts: 2}, short, short)
	if _, err := s.post("i", pay); !errors.Is(err, io.ErrUnexpectedEOF) || len(s.script.keys) != 2 ||
		len(s.pending()) != 1 {
		t.Errorf("got %v after %d sends, want it sent again and the key kept", err, len(s.script.keys))
	}
}

func TestTransport_Complete429LeavesNoDoubt(t *testing.T) {
	t.Parallel()
	s := newSender(t, Config{}, respond(429, "text/plain", strings.Repeat("x", 64<<10)), status(404), status(404))
	for range 2 {
		_, _ = s.post("i", pay)
	}
	if k := s.script.keys; len(k) != 3 || k[1] == k[2] {
		t.Errorf("got %q, want the key released by the 404", k)
	}
}

func TestTransport_ResumesAnonymousIntent(t *testing.T) {
	t.Parallel()
	journals(t, func(t *testing.T, j Journal) {
		s := newSender(t, Config{Journal: j, MaxAttempts: 1}, broken)
		_, _ = s.post("", pay)
		list := s.pending()
		again := newSender(t, Config{Journal: j, MaxAttempts: 1, Rand: &counter{1000}}, broken, status(201))
		for range 2 {
			_, _ = again.post(list[0].Intent, pay)
		}
		if got, want := again.script.onlyKey(t), s.script.onlyKey(t); got != want || len(again.pending()) != 0 {
			t.Errorf("got %q, pending %v, want the first key and none", got, again.pending())
		}
		for _, name := range []string{list[0].Intent, "key:mine"} { // it is not pending any more
			if _, err := again.post(name, pay); retrytype.CodeOf(err) != retrytype.CodeInvalid ||
				len(again.script.keys) != 2 {
				t.Errorf("got %v, want the name rejected and nothing sent", err)
			}
		}
	})
}

func TestTransport_ResumeRejectsDifferentKeyOrBody(t *testing.T) {
	t.Parallel()
	s := newSender(t, Config{MaxAttempts: 1}, broken)
	_, _ = s.post("", pay)
	name := s.pending()[0].Intent
	if _, err := s.post(name, `{"amount":3500}`); retrytype.CodeOf(err) != retrytype.CodeKeyReused {
		t.Errorf("got %v, want another body rejected", err)
	}

	r, _ := http.NewRequestWithContext(WithIntent(context.Background(), name), http.MethodPost, "https://api.example.com/", strings.NewReader(pay))
	r.Header.Set(idempotency.HeaderKey, "another")
	if _, err := s.transport.RoundTrip(r); retrytype.CodeOf(err) != retrytype.CodeKeyReused ||
		len(s.script.keys) != 1 {
		t.Errorf("got %v, want another key rejected", err)
	}
}

// A redirected request carries the original key. It must not be sent if the intent has since been
// given a new key.
func TestTransport_RedirectRejectsStaleKey(t *testing.T) {
	t.Parallel()
	s := newSender(t, Config{MaxAttempts: 1}, func(r *http.Request) (*http.Response, error) {
		resp, err := status(307, "Location", "/there")(r)
		r.Header.Set(idempotency.HeaderKey, "K1")
		return resp, err
	})

	ctx := WithIntent(context.Background(), "i")
	r, _ := http.NewRequestWithContext(ctx, http.MethodPost, "https://api.example.com/", strings.NewReader(pay))
	r.Header.Set(idempotency.HeaderKey, "K1")
	resp, err := s.transport.RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}

	open1, _ := open(t, s.journal, entry("i", "K2", start)) // another process releases the key and starts again
	save(t, s.journal, open1, entryReleased)
	open(t, s.journal, entry("i", "K2", start))
	r, _ = http.NewRequestWithContext(ctx, http.MethodPost, "https://api.example.com/there", strings.NewReader(pay))
	r.Header.Set(idempotency.HeaderKey, "K1")
	r.Response = resp
	if _, err := s.transport.RoundTrip(r); retrytype.CodeOf(err) != retrytype.CodeKeyReused ||
		len(s.script.keys) != 1 {
		t.Errorf("got %v after %d sends, want it rejected", err, len(s.script.keys))
	}
}

func TestTransport_RejectsDifferentQueryForIntent(t *testing.T) {
	t.Parallel()
	s := newSender(t, Config{MaxAttempts: 1}, broken, broken, broken)
	ctx := WithIntent(t.Context(), "i")
	for _, c := range []struct {
		query string
		want  retrytype.Code
	}{
		{"to=ann&amount=1", retrytype.CodeUnknown},
		{"amount=1&to=ann", retrytype.CodeUnknown},
		{"to=bob&amount=1", retrytype.CodeKeyReused},
	} {
		_, err := s.transport.RoundTrip(httptest.NewRequestWithContext(ctx, http.MethodPost, "https://api.example.com/pay?"+c.query, nil))
		if got := retrytype.CodeOf(err); got != c.want {
			t.Errorf("%s: got %q, want %q", c.query, got, c.want)
		}
	}
}

func TestTransport_PrefersWaitOnlyWhenInDoubt(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		first  step
		prefer string
		tries  time.Duration
		want   string
	}{
		"after a lost reply":      {broken, "", 0, "wait=15"},
		"after a 429":             {status(429), "", 0, ""},
		"caller sets wait":        {broken, "return=minimal, wait=3", 0, "return=minimal, wait=3"},
		"with another preference": {broken, "return=minimal", 0, "return=minimal|wait=15"},
		"with no time for it":     {broken, "", 1500 * time.Millisecond, ""},
	} {
		var got []string
		last := func(r *http.Request) (*http.Response, error) {
			got = r.Header.Values("Prefer")
			return status(201)(r)
		}
		s := newSender(t, Config{AttemptTimeout: c.tries}, func(r *http.Request) (*http.Response, error) {
			if sent := r.Header.Get("Prefer"); sent != c.prefer {
				t.Errorf("%s: the first send prefers %q, want %q", name, sent, c.prefer)
			}
			return c.first(r)
		}, last)
		r := httptest.NewRequest(http.MethodPost, "https://api.example.com/", io.NopCloser(strings.NewReader(pay)))
		if c.prefer != "" {
			r.Header.Set("Prefer", c.prefer)
		}
		if _, err := s.transport.RoundTrip(r); err != nil || strings.Join(got, "|") != c.want {
			t.Errorf("%s: got %q and %v, want %q", name, got, err, c.want)
		}
	}
}
