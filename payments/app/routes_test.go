package app_test

import (
	"net/http"
	"testing"

	"github.com/retryproof/retryproof/retrytype"
)

func TestRoutes_UnknownPathOrMethodReturnsProblem(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for _, path := range []string{"/", "/nothing", "/payments/x/y/z", "/operator"} {
		want(t, w.get(path), http.StatusNotFound, retrytype.CodeNotFound)
	}

	for path, allow := range map[string]string{"/payments": "GET, POST", "/payments/x": "GET", "/payments/x/refunds": "GET, POST", "/readyz": "GET"} {
		got := w.send(request{method: http.MethodDelete, path: path})
		want(t, got, http.StatusMethodNotAllowed, "method-not-allowed")
		if got.header.Get("Allow") != allow || got.header.Get("Content-Type") != "application/problem+json" {
			t.Errorf("%s: got %v, want Allow %s", path, got.header, allow)
		}
	}
}
