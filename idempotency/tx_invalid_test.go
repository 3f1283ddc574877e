package idempotency_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestTx_InvalidReachesTheClient(t *testing.T) {
	t.Parallel()
	invalid := retryproof.Invalid("no such item")

	for _, err := range []error{invalid, fmt.Errorf("secret: %w", invalid)} {
		w := newTx(t, func(rw http.ResponseWriter, _ *http.Request, _ store.DB) error {
			rw.Header().Set("Set-Cookie", "cart=empty")
			return err
		})

		for _, r := range []req{{key: "K1"}, {key: "K1"}, {method: http.MethodGet}} {
			resp := w.send(r)
			wantResponse(t, resp, http.StatusBadRequest, retrytype.CodeInvalid)
			if detail := problemOf(t, resp).Detail; detail != "no such item" || len(resp.Cookies()) > 0 {
				t.Errorf("got %q with the cookies %v, want only the message", detail, resp.Cookies())
			}
		}
		w.wantNothingStored()
		w.wantRuns(3)
	}
}

func TestTx_ShowsNoOtherError(t *testing.T) {
	t.Parallel()
	invalid := retryproof.Invalid("secret")

	for _, err := range []error{
		errors.New("secret"),
		store.Invalid("secret"), // a mistake of the program, not of the client
		errors.Join(invalid, errors.New("another failure")),
		store.Unavailable(invalid),
	} {
		w := newTx(t, func(http.ResponseWriter, *http.Request, store.DB) error { return err })
		resp := w.send(req{key: "K1"})
		if body := bodyOf(t, resp); resp.StatusCode < 500 || strings.Contains(body, "secret") {
			t.Errorf("%v: got %d %s, want a 5xx without the error's text", err, resp.StatusCode, body)
		}
	}
}

func TestTx_InvalidAfterAStatusIsLikeAnyError(t *testing.T) {
	t.Parallel()
	invalid := retryproof.Invalid("no such item")

	created := newTx(t, respondWith(http.StatusCreated, invalid))
	wantResponse(t, created.send(req{key: "K1"}), http.StatusServiceUnavailable, retrytype.CodeUnavailable)
	created.wantNothingStored()

	missing := newTx(t, respondWith(http.StatusNotFound, invalid))
	wantResponse(t, missing.send(req{key: "K1"}), http.StatusNotFound, "")
	missing.wantNothingStored()
}
