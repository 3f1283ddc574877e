package main

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
)

func TestHealth_FailsUnlessReady(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		status, exit int
		wantText     string
	}{
		{http.StatusOK, cli.ExitOK, "ready"},
		{http.StatusServiceUnavailable, cli.ExitFailure, "503"},
		{http.StatusNotFound, cli.ExitFailure, "404"},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/readyz" {
				t.Errorf("got %s, want /readyz", r.URL)
			}
			w.WriteHeader(c.status)
		}))

		var text strings.Builder
		exit := run(t.Context(), []string{"health", "--api", server.URL + "/"}, &text, &text)
		server.Close()
		if exit != c.exit || !strings.Contains(text.String(), c.wantText) {
			t.Errorf("got %d, %q, want %d and %q", exit, text.String(), c.exit, c.wantText)
		}
	}

	var text strings.Builder
	if exit := run(t.Context(), []string{"health", "--api", "localhost"}, &text, &text); exit != cli.ExitMisuse {
		t.Errorf("got %d, %q, want %d", exit, text.String(), cli.ExitMisuse)
	}
}
