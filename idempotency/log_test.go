package idempotency_test

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// serveFailing returns a route whose call fails with callErr, and the log of its client.
func serveFailing(t *testing.T, callErr error) (http.Handler, *admin.Admin, *strings.Builder) {
	t.Helper()
	log := &strings.Builder{}
	logger := slog.New(slog.NewJSONHandler(log, nil))
	client, err := retryproof.New(store.Portable(memory.New()), retryproof.Config{Service: "shop", Logger: logger})
	if err != nil {
		t.Fatal(err)
	}

	book, err := retryproof.Define(client, "book", retryproof.Operation[*store.Tx, string, string, string]{
		Call:   func(context.Context, string, string) (string, error) { return "", callErr },
		Repeat: retryproof.Never(),
	})
	if err != nil {
		t.Fatal(err)
	}

	keys := idempotency.New(client, idempotency.Config{Caller: func(*http.Request) (string, error) { return "ann", nil }})
	decode := func(*http.Request, retrytype.Scope, struct{ At time.Time }) (string, error) { return "table", nil }
	return idempotency.Serve(keys, book, decode), admin.New(client), log
}

func TestServe_RequestCannotMakeALongLogLine(t *testing.T) {
	t.Parallel()
	route, _, log := serveFailing(t, nil)

	body := `{"At":"` + strings.Repeat("é", 100_000) + `"}`
	r := httptest.NewRequest("POST", "/book", strings.NewReader(body))
	r.Header.Set(idempotency.HeaderKey, "K1")
	w := httptest.NewRecorder()
	route.ServeHTTP(w, r)

	if w.Code != 400 || log.Len() == 0 || log.Len() > 4096 || w.Body.Len() > 4096 {
		t.Errorf("got status %d, %d bytes of log and a body of %d", w.Code, log.Len(), w.Body.Len())
	}
}

func TestServe_CallErrorShowsOnlyTheHostOfItsURL(t *testing.T) {
	t.Parallel()
	callErr := &url.Error{Op: "Post", URL: "https://hooks.example/s3cret?token=s3cret", Err: errors.New("EOF")}
	route, console, log := serveFailing(t, callErr)

	r := httptest.NewRequest("POST", "/book", strings.NewReader("{}"))
	r.Header.Set(idempotency.HeaderKey, "K1")
	route.ServeHTTP(httptest.NewRecorder(), r)

	var shown []byte
	err := console.EachOperation(t.Context(), func(r admin.Request) bool {
		shown, _ = json.Marshal(r)
		return false
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{log.String(), string(shown)} {
		if strings.Contains(text, "s3cret") || !strings.Contains(text, "hooks.example") {
			t.Errorf("want the host and no secret in %s", text)
		}
	}
}
