package idempotency_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
)

// case 102
func TestA413NamesTheLimitThatWasMet(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		outer   int64
		size    int
		chunked bool
		expect  string
		want    string
	}{
		"the outer one":                         {3, 10, false, "", "larger than 3 bytes"},
		"the outer one, chunked":                {3, 10, true, "", "larger than 3 bytes"},
		"the outer one, of a body over both":    {3, 200, false, "", "larger than 3 bytes"},
		"ours":                                  {1000, 200, false, "", "larger than 100 bytes"},
		"ours, chunked":                         {1000, 200, true, "", "larger than 100 bytes"},
		"ours, before the client sends it":      {1000, 200, false, "100-continue", "larger than 100 bytes"},
		"ours, of a body that ends before that": {1000, -200, false, "", "larger than 100 bytes"},
	} {
		w := newWorld(t, idempotency.Config{MaxBody: 100}, ok("done"))
		r := ask{key: "K1"}.request()
		r.ContentLength = int64(max(c.size, -c.size))
		r.Body = io.NopCloser(strings.NewReader(strings.Repeat("7", max(c.size, 0))))
		if c.chunked {
			r.ContentLength = -1
		}
		if c.expect != "" {
			r.Header.Set("Expect", c.expect)
			r.Body = io.NopCloser(notYetSent{t})
		}
		rec := httptest.NewRecorder()
		http.MaxBytesHandler(w.next, c.outer).ServeHTTP(rec, r)
		p, _ := idempotency.ReadProblem(rec.Result())
		if p.Code != retryproof.CodeTooLarge || !strings.Contains(p.Detail, c.want) {
			t.Errorf("%s: got %q %q, want %q", name, p.Code, p.Detail, c.want)
		}
		w.wantRuns(0)
	}
}

// notYetSent must not be read.
type notYetSent struct{ t *testing.T }

func (r notYetSent) Read([]byte) (int, error) {
	r.t.Error("the body was asked for")
	return 0, errors.New("not sent")
}

// case 102
func TestAClientLearnsHowToCorrectARefusedRequest(t *testing.T) {
	t.Parallel()
	const wrong, corrected = `{"amount":0}`, `{"amount":3000}`
	validate := func(say func(*http.Request)) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); string(body) == wrong {
				say(r)
				w.WriteHeader(http.StatusUnprocessableEntity)
				return
			}
			w.WriteHeader(http.StatusCreated)
		}
	}
	silent := func(*http.Request) {}
	for name, c := range map[string]struct {
		config idempotency.Config
		say    func(*http.Request)
		want   int // of the corrected request under the same key
	}{
		"by default":                        {idempotency.Config{}, silent, 422},
		"the handler says that it did none": {idempotency.Config{}, func(r *http.Request) { idempotency.NotDone(r.Context()) }, 201},
		"refusals free the key":             {idempotency.Config{Classify: idempotency.FreeRefusals}, silent, 201},
		"but not once something has begun":  {idempotency.Config{Classify: idempotency.FreeRefusals}, func(r *http.Request) { effect.FromContext(r.Context()).MarkSideEffect() }, 422},
	} {
		w := newWorld(t, c.config, validate(c.say))
		if got := w.send(ask{key: "K1", body: wrong}).StatusCode; got != 422 {
			t.Errorf("%s: got %d, want 422", name, got)
		}
		resp := w.send(ask{key: "K1", body: corrected})
		if resp.StatusCode != c.want {
			t.Errorf("%s: the corrected request got %d, want %d", name, resp.StatusCode, c.want)
		}
		if p, problem := idempotency.ReadProblem(resp); problem && !strings.Contains(p.Detail, "a corrected request needs a new key") {
			t.Errorf("%s: got %q, want what to do", name, p.Detail)
		}
		if got := w.send(ask{key: "K2", body: corrected}).StatusCode; got != 201 {
			t.Errorf("%s: got %d under a new key, want 201", name, got)
		}
	}
}

// case 78: how the first request ended is part of its answer, and told to nobody who may no
// longer see that.
func TestAReusedKeyTellsHowItEndedOnlyToWhomMaySeeIt(t *testing.T) {
	t.Parallel()
	barred := false
	w := newWorld(t, idempotency.Config{Authorize: func(*http.Request, effect.Decision) error {
		if barred {
			return retryproof.Reject(retryproof.CodeForbidden, "no longer", nil)
		}
		return nil
	}}, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusPaymentRequired) }))
	w.send(ask{key: "K1", body: `{"card":1}`})
	for _, want := range []effect.State{effect.Failed, ""} {
		p, _ := idempotency.ReadProblem(w.send(ask{key: "K1", body: `{"card":2}`}))
		if p.Code != retryproof.CodeKeyReused || p.FirstState != want || strings.Contains(p.Detail, "new key") != (want != "") {
			t.Errorf("barred %v: got %+v, want the state %q", barred, p, want)
		}
		barred = true
	}
}
