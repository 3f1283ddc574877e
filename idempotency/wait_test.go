package idempotency_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/store/memory"
)

// roundTrip is a transport made of a function.
type roundTrip func(*http.Request) (*http.Response, error)

func (f roundTrip) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// case 96: the connection breaks after 0.2 s, the first request works on.
func TestARepeatHasItsAnswerAboutWhenItIsThere(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		work, latest time.Duration
		deaf         bool // somebody between the two drops what the client prefers
	}{
		"0.6 s":                     {600 * time.Millisecond, 700 * time.Millisecond, false},
		"3 s":                       {3 * time.Second, 3500 * time.Millisecond, false},
		"0.6 s, and nobody waits":   {600 * time.Millisecond, 1700 * time.Millisecond, true},
		"done before it is noticed": {100 * time.Millisecond, 400 * time.Millisecond, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				engine, err := effect.New(effect.In(memory.New()), effect.Config{})
				if err != nil {
					t.Fatal(err)
				}
				keys, err := idempotency.NewMiddleware(engine, idempotency.Config{Caller: bearer})
				if err != nil {
					t.Fatal(err)
				}
				runs := 0
				server := keys.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					runs++
					time.Sleep(c.work)
					w.WriteHeader(http.StatusCreated)
				}))
				first := true
				client, err := idempotency.NewTransport(idempotency.ClientConfig{Base: roundTrip(func(r *http.Request) (*http.Response, error) {
					if c.deaf {
						r.Header.Del("Prefer")
					}
					answer := httptest.NewRecorder()
					if first {
						first = false
						go server.ServeHTTP(answer, r)
						time.Sleep(200 * time.Millisecond)
						return nil, errors.New("connection reset")
					}
					server.ServeHTTP(answer, r)
					return answer.Result(), nil
				}), Clock: clock.System()})
				if err != nil {
					t.Fatal(err)
				}
				began := time.Now()
				resp, err := client.RoundTrip(ask{}.request())
				if err != nil {
					t.Fatal(err)
				}
				took := time.Since(began)
				t.Logf("%v after the tap", took)
				if resp.Header.Get(idempotency.HeaderReplayed) != "true" {
					t.Error("got no answer from the record")
				}
				if resp.StatusCode != http.StatusCreated || runs != 1 || took < c.work || took > c.latest {
					t.Errorf("got %d after %v and %d runs, want 201 by %v, once", resp.StatusCode, took, runs, c.latest)
				}
			})
		})
	}
}

// case 96
func TestOnlyARepeatInDoubtAsksTheServerToWait(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		first  step
		prefer string
		tries  time.Duration
		want   string
	}{
		"after a lost reply":         {broken, "", 0, "wait=15"},
		"after a 429":                {status(429), "", 0, ""},
		"with a wait of the program": {broken, "return=minimal, wait=3", 0, "return=minimal, wait=3"},
		"with another preference":    {broken, "return=minimal", 0, "return=minimal|wait=15"},
		"with no time for it":        {broken, "", 1500 * time.Millisecond, ""},
	} {
		var got []string
		last := func(r *http.Request) (*http.Response, error) {
			got = r.Header.Values("Prefer")
			return status(201)(r)
		}
		s := newSender(t, idempotency.ClientConfig{TryTimeout: c.tries}, func(r *http.Request) (*http.Response, error) {
			if said := r.Header.Get("Prefer"); said != c.prefer {
				t.Errorf("%s: the first send prefers %q, want %q", name, said, c.prefer)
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

// case 96: what is UNKNOWN may stay so for long, so nobody waits for it.
func TestARepeatDoesNotWaitForWhatIsUnknown(t *testing.T) {
	t.Parallel()
	w := newWorld(t, idempotency.Config{}, func(_ http.ResponseWriter, r *http.Request) { idempotency.Unknown(r.Context()) })
	wantAnswer(t, w.send(ask{key: "K1"}), 202, "")
	resp := w.send(ask{key: "K1", header: http.Header{"Prefer": {"wait=20"}}})
	if got := w.clock.Now().Sub(start); got != 0 || resp.Header.Get("Preference-Applied") != "" {
		t.Errorf("got an answer after %v, want it at once", got)
	}
	wantAnswer(t, resp, 202, "")
}
