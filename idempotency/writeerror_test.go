package idempotency_test

import (
	"fmt"
	"io"
	"net/http"
	"testing"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

// writeCode is an error format that consists of the code. It sets the status unless that is zero.
func writeCode(status int) idempotency.Config {
	return idempotency.Config{WriteError: func(w http.ResponseWriter, _ *http.Request, p idempotency.Problem) {
		if status != 0 {
			w.WriteHeader(status)
		}
		fmt.Fprint(w, "error: ", p.Code)
	}}
}

func wantOwnFormat(t *testing.T, resp *http.Response, status int, code retrytype.Code) {
	t.Helper()
	body, _ := io.ReadAll(resp.Body)
	if want := "error: " + string(code); resp.StatusCode != status || string(body) != want {
		t.Errorf("got %d %q, want %d %q", resp.StatusCode, body, status, want)
	}
	if resp.Header.Get("Content-Type") == idempotency.ProblemType || resp.Header.Get("Cache-Control") != "no-store" {
		t.Errorf("got the headers %v", resp.Header)
	}
}

func TestWriteError_FormatsErrorsOfEveryRoute(t *testing.T) {
	t.Parallel()
	eachMode(t, func(t *testing.T, m mode) {
		w := m.fixture(t, writeCode(0), ok("done"))
		wantOwnFormat(t, w.send(req{}), 400, retrytype.CodeKeyMissing)

		wantStored(t, w.send(req{key: "K1", body: "1"}), 200, false)
		wantOwnFormat(t, w.send(req{key: "K1", body: "2"}), 422, retrytype.CodeKeyReused)
		wantStored(t, w.send(req{key: "K1", body: "1"}), 200, true)

		w.db.fail("", retrytype.Reject(retrytype.CodeUnavailable, "down", nil))
		resp := w.send(req{key: "K2"})
		if resp.Header.Get("Retry-After") == "" {
			t.Error("Retry-After is missing")
		}
		wantOwnFormat(t, resp, 503, retrytype.CodeUnavailable)
	})
}

func TestWriteError_WritingNothingSendsProblem(t *testing.T) {
	t.Parallel()
	config := idempotency.Config{WriteError: func(http.ResponseWriter, *http.Request, idempotency.Problem) {}}
	w := modeTx.fixture(t, config, ok("done"))
	wantResponse(t, w.send(req{}), 400, retrytype.CodeKeyMissing)
}

func TestWriteError_CannotChangeWhatIsStored(t *testing.T) {
	t.Parallel()
	eachHandlerMode(t, func(t *testing.T, outer mode) {
		w := modeTx.fixture(t, writeCode(http.StatusOK), ok("done"))
		wantOwnFormat(t, w.send(req{}), 200, retrytype.CodeKeyMissing)

		// The outer route records the inner one's error, and would store a 200.
		route := w.next
		w.next = outer.wrap(w, "outer", route)
		wantOwnFormat(t, w.send(req{key: "K1"}), 500, retrytype.CodePermanent)

		w.next = route
		wantStored(t, w.send(req{key: "K1"}), 200, false)
	})
}
