//go:build integration

package postgres_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
)

// The application's pool and a pooler can reach a new primary without a new connection of the store.
func TestLineage_ChangesBeforeWorkRunsOnANewPrimary(t *testing.T) {
	t.Parallel()
	first, second := testservice.PostgresPair(t)
	primary, standby := connectAdmin(t, first), connectAdmin(t, second)
	mustClaim(t, open(t, postgres.Config{URL: first}), "replicated", "a")
	standby.until("to_regclass('retryproof.test_claims') IS NOT NULL")
	standby.until("EXISTS (SELECT FROM retryproof.test_claims)")
	stopReplication(primary, standby)
	standby.do("SELECT pg_promote()")

	// Each case opens a store, and returns work that reports the lineage under which it has run.
	type work = func() (string, error)
	config := postgres.Config{Tables: testTables}
	cases := map[string]func(t *testing.T, address string) work{
		"pgx pool": func(t *testing.T, address string) work {
			s := newStore(t, address, config)
			return func() (string, error) { return lineageInTransaction(t.Context(), s) }
		},
		"database/sql": func(t *testing.T, address string) work {
			s := newSQLStore(t, address, config)
			return func() (string, error) { return lineageInTransaction(t.Context(), s) }
		},
		"PgBouncer": func(t *testing.T, address string) work {
			s, err := postgres.Open(t.Context(), postgres.Config{URL: startPgBouncer(t, address), Tables: testTables})
			must(t, err)
			t.Cleanup(func() { _ = s.Close() })
			return func() (string, error) {
				_, err := claim(t.Context(), s, "new", "a")
				return s.Lineage(), err
			}
		},
	}

	for name, openStore := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newProxy(t, first)
			run := openStore(t, p.url(t, asOwner(t, first)))
			before, err := run()
			must(t, err)

			p.moveTo(t, second)
			var after string
			for range 5 { // too few to wait for the background probe
				if after, err = run(); err == nil {
					break
				}
			}
			must(t, err)
			if after == before {
				t.Errorf("work ran on the new primary under the old lineage %s", before)
			}
		})
	}
}

func lineageInTransaction[Tx any](ctx context.Context, db store.Transactor[Tx]) (lineage string, err error) {
	err = db.Transact(ctx, store.TxOptions{}, func(context.Context, Tx) error {
		lineage = core.Lineage(db)
		return nil
	})
	return lineage, err
}

// Server connections are closed after each transaction, so that the clients notice no failover.
const pgBouncerConfig = `[databases]
%s = host=%s port=%d user=%s
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = %d
unix_socket_dir =
auth_type = any
pool_mode = transaction
server_lifetime = 0
`

// startPgBouncer starts a private PgBouncer in front of the server at address, and returns its URL.
func startPgBouncer(t *testing.T, address string) string {
	testservice.PgBouncer(t) // skips the test unless PgBouncer is installed
	program, err := exec.LookPath("pgbouncer")
	if err != nil {
		program = "/usr/sbin/pgbouncer"
	}

	port := testservice.FreePort(t)
	target, err := pgconn.ParseConfig(address)
	must(t, err)
	file := filepath.Join(t.TempDir(), "pgbouncer.ini")
	settings := fmt.Appendf(nil, pgBouncerConfig, target.Database, target.Host, target.Port, target.User, port)
	must(t, os.WriteFile(file, settings, 0o600))

	args := []string{file}
	if os.Geteuid() == 0 {
		args = []string{"-u", "nobody", file}
	}
	command := exec.CommandContext(t.Context(), program, args...)
	must(t, command.Start())
	t.Cleanup(func() { _ = command.Wait() })

	pooled := fmt.Sprintf("postgres://%s@127.0.0.1:%d/%s?sslmode=disable", target.User, port, target.Database)
	eventually(t, func() error {
		conn, err := pgconn.Connect(t.Context(), pooled)
		if err != nil {
			return err
		}
		return conn.Close(t.Context())
	})
	return pooled
}
