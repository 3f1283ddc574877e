// Package clitest provides helpers shared by the command tests.
package clitest

import (
	"net/url"
	"os"
	"os/exec"
	"testing"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/testservice"
)

// WriteFile writes a file with mode 0600.
func WriteFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// FreshDatabase creates a PostgreSQL database, returns its URL and drops it when the test ends.
func FreshDatabase(t testing.TB) string {
	t.Helper()
	server, err := url.Parse(testservice.Postgres(t))
	if err != nil {
		t.Fatal(err)
	}

	name := "test_" + entropy.Token(entropy.System())[:8] + clock.System().Now().Format("_20060102")
	admin := server.String()
	SQL(t, admin, "CREATE DATABASE "+name)
	t.Cleanup(func() {
		SQL(t, admin,
			"SELECT pg_terminate_backend(active_pid, 60000) FROM pg_replication_slots WHERE database = '"+name+"'")
		SQL(t, admin, "DROP DATABASE "+name+" WITH (FORCE)")
	})

	server.Path = "/" + name
	return server.String()
}

// SQL runs a statement in a PostgreSQL database.
func SQL(t testing.TB, database, statement string) {
	t.Helper()
	if text, err := exec.Command("psql", database, "-v", "ON_ERROR_STOP=1", "-qc", statement).CombinedOutput(); err != nil {
		t.Fatalf("psql: %v: %s", err, text)
	}
}
