package idempotency_test

import (
	"bytes"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

var start = time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)

// bearer uses the token as the caller. It rejects a missing token and "revoked".
func bearer(r *http.Request) (string, error) {
	token, _ := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	switch token {
	case "":
		return "", &retrytype.Error{Outcome: retrytype.NotDone, Code: retrytype.CodeUnauthorized, Message: "no token"}
	case "revoked":
		return "", &retrytype.Error{Outcome: retrytype.NotDone, Code: retrytype.CodeForbidden, Message: "revoked"}
	}

	return token, nil
}

// req describes a request. Empty fields have defaults, and the body "-" is empty.
type req struct {
	method, url, key, body, user string
	header                       http.Header
	ctx                          context.Context
}

func (a req) request() *http.Request {
	def := func(s *string, to string) {
		if *s == "" {
			*s = to
		}
	}

	def(&a.method, http.MethodPost)
	def(&a.url, "/payments")
	def(&a.body, `{"order_id":"42","amount":3000}`)
	def(&a.user, "u1")
	if a.body == "-" {
		a.body = ""
	}

	r := httptest.NewRequest(a.method, a.url, strings.NewReader(a.body))
	r.Header.Set("Authorization", "Bearer "+a.user)
	r.Header.Set("Content-Type", "application/json")
	if a.key != "" {
		r.Header.Set(idempotency.HeaderKey, a.key)
	}

	for name, values := range a.header {
		r.Header[name] = values
	}
	if a.ctx != nil {
		r = r.WithContext(a.ctx)
	}

	return r
}

// forServer builds a request for a real server.
func forServer(t *testing.T, srv *httptest.Server, a req) *http.Request {
	t.Helper()
	r := a.request()
	out, err := http.NewRequestWithContext(r.Context(), r.Method, srv.URL+r.URL.RequestURI(), r.Body)
	if err != nil {
		t.Fatal(err)
	}

	out.Header = r.Header
	return out
}

func bodyOf(t testing.TB, resp *http.Response) string {
	t.Helper()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}

	return string(text)
}

// wantResponse checks the status and the problem code, which is empty for other responses.
func wantResponse(t testing.TB, resp *http.Response, status int, code retrytype.Code) {
	t.Helper()
	p := problemOf(t, resp)
	if resp.StatusCode != status || p.Code != code {
		t.Errorf("got %d %q, want %d %q: %s", resp.StatusCode, p.Code, status, code, bodyOf(t, resp))
	}
	if code == "" {
		return
	}
	if got, want := p.Type, idempotency.ProblemBase+string(code); got != want {
		t.Errorf("type: got %q, want %q", got, want)
	}
}

func scopeOf(endpoint, caller, key string) retrytype.Scope {
	return retrytype.Scope{Endpoint: endpoint, Caller: caller, Key: retrytype.Key(key)}
}

func ok(body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, body) }
}

// problemOf parses the problem details of a response without consuming its body.
func problemOf(t testing.TB, resp *http.Response) idempotency.Problem {
	t.Helper()
	if resp.Header.Get("Content-Type") != idempotency.ProblemType {
		return idempotency.Problem{}
	}

	body := bodyOf(t, resp)
	resp.Body = io.NopCloser(strings.NewReader(body))
	p, _ := idempotency.ParseProblem([]byte(body))
	return p
}

// wantStored checks the status and headers of a stored response.
func wantStored(t testing.TB, resp *http.Response, status int, replayed bool) {
	t.Helper()
	gotReplayed := resp.Header.Get(idempotency.HeaderReplayed) == "true"
	if resp.StatusCode != status || gotReplayed != replayed || resp.Header.Get(idempotency.HeaderExpires) == "" {
		t.Errorf("got %d %v, want a stored %d with replayed = %v", resp.StatusCode, resp.Header, status, replayed)
	}
}

func withStatus(status int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }
}

var (
	errUnknown  = errors.New("connection lost")
	errNotDone  = retryproof.NoEffect(nil)
	errDeclined = &retryproof.Failure{Code: "declined", Reference: "ch_1"}
)

func report(r *http.Request, err error) { idempotency.Report(r.Context(), err) }

func derivedKey(r *http.Request) string { return idempotency.DerivedKey(r.Context()) }

type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

// compress applies content codings to text in the order given.
func compress(t *testing.T, text string, codings ...string) []byte {
	t.Helper()
	body := []byte(text)
	for _, coding := range codings {
		var buf bytes.Buffer
		var z io.WriteCloser
		switch coding {
		case "gzip", "x-gzip", "GZIP":
			z = gzip.NewWriter(&buf)
		case "deflate":
			z = zlib.NewWriter(&buf)
		case "raw":
			z, _ = flate.NewWriter(&buf, flate.BestSpeed)
		default:
			continue
		}
		_, _ = z.Write(body)
		_ = z.Close()
		body = buf.Bytes()
	}

	return body
}
