package main

import (
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
)

func TestOrders_RetryIsReplayed(t *testing.T) {
	t.Parallel()
	client, err := open(t.Context(), filepath.Join(t.TempDir(), "shop.db"))
	if err != nil {
		t.Fatal(err)
	}
	shop := routes(client)
	for _, c := range []struct{ key, want string }{{"k1", "order 1\n"}, {"k1", "order 1\n"}, {"k2", "order 2\n"}} {
		r := httptest.NewRequest(http.MethodPost, "/orders", strings.NewReader("item=tea"))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.Header.Set("Idempotency-Key", c.key)
		w := httptest.NewRecorder()
		shop.ServeHTTP(w, r)
		if got := w.Body.String(); w.Code != http.StatusCreated || got != c.want {
			t.Errorf("%s: got %d %q, want 201 %q", c.key, w.Code, got, c.want)
		}
	}
}
