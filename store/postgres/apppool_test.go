//go:build integration

package postgres_test

import (
	"database/sql"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/postgres"
)

func TestNew_RequiresAPoolThatReachesThePrimary(t *testing.T) {
	t.Parallel()
	primary, standby := testservice.PostgresPair(t)
	first, second := hostOf(t, primary), hostOf(t, standby)
	hosts := func(address string, list ...string) string {
		return strings.Replace(address, first, strings.Join(list, ","), 1)
	}
	readWrite := withParams(t, primary, "target_session_attrs", "read-write")
	admin := connectAdmin(t, standby)
	open(t, postgres.Config{URL: primary})
	admin.until("to_regclass('retryproof.test_claims') IS NOT NULL")

	constructors := map[string]func(string, postgres.Config) error{
		"New":    func(address string, config postgres.Config) error { return tryNew(t, address, config) },
		"NewSQL": func(address string, config postgres.Config) error { return tryNewSQL(t, address, config) },
		"NewSQL with a URL": func(address string, config postgres.Config) error {
			config.URL = hosts(primary, first, second)
			return tryNewSQL(t, address, config)
		},
	}
	wantRejected := func(address string) {
		for name, construct := range constructors {
			if err := construct(address, postgres.Config{}); err == nil || retrytype.CodeOf(err) != retrytype.CodeReadOnly {
				t.Errorf("%s on %s: got error %v, want %v", name, address, err, retrytype.CodeReadOnly)
			}
		}
	}
	wantAccepted := func(address string, warns bool) {
		for name, construct := range constructors {
			var log strings.Builder
			must(t, construct(address, postgres.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}))
			if strings.Contains(log.String(), "target_session_attrs") != warns {
				t.Errorf("%s on %s: got log %q, want a warning: %v", name, address, &log, warns)
			}
		}
	}

	wantRejected(standby)
	wantRejected(hosts(primary, second, first))
	if err := tryNew(t, hosts(primary, second, first), postgres.Config{}); !strings.Contains(fmt.Sprint(err), "target_session_attrs") {
		t.Errorf("got error %v, want it to name the setting", err)
	}
	wantAccepted(primary, false)
	wantAccepted(hosts(primary, first, second), true)
	wantAccepted(hosts(readWrite, second, first), false)

	// The former primary is still writable, so target_session_attrs does not skip it.
	admin.do("SELECT pg_promote()")
	wantRejected(hosts(readWrite, first, second))
}

// tryNew opens and closes a store on a pgx pool for address.
func tryNew(t *testing.T, address string, config postgres.Config) error {
	pool, err := pgxpool.New(t.Context(), address)
	must(t, err)
	defer pool.Close()

	s, err := postgres.New(t.Context(), pool, config)
	if err != nil {
		return err
	}
	return s.Close()
}

// tryNewSQL is like tryNew for database/sql.
func tryNewSQL(t *testing.T, address string, config postgres.Config) error {
	handle, err := sql.Open("pgx", address)
	must(t, err)
	defer func() { _ = handle.Close() }()

	s, err := postgres.NewSQL(t.Context(), handle, config)
	if err != nil {
		return err
	}
	return s.Close()
}
