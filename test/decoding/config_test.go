package postgres_test

import (
	"errors"
	"net/url"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/patterns/stream/postgres"
)

func TestConfig_AcceptsPoolURL(t *testing.T) {
	t.Parallel()
	w := newFixture(t, testservice.Postgres(t))
	u, err := url.Parse(w.config.URL)
	if err != nil {
		t.Fatal(err)
	}

	settings := u.Query()
	settings.Set("pool_max_conns", "4")
	u.RawQuery = settings.Encode()
	w.config.URL = u.String()
	source, err := postgres.NewSource(w.config)
	if err != nil {
		t.Fatal(err)
	}
	defer source.Close()

	_, err = w.config.Inspect(t.Context())
	if err := errors.Join(err, source.Seek(t.Context(), "")); err != nil {
		t.Errorf("got %v, want no error", err)
	}
}

func TestConfig_ErrorOmitsPassword(t *testing.T) {
	t.Parallel()
	for _, wrong := range []string{
		"postgres://u@db/d?password=hunter2&sslmode=no",
		"postgre://u:hunter2@db/d",
		"host=db password = hunter2 sslmode=no",
	} {
		if err := (postgres.Config{URL: wrong}).Validate(); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: got %v, want an error without the password", wrong, err)
		}
	}
}
