package main

import (
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// The output of migrate sql and the grants in the production guide must be enough to run serve.
func TestMigrate_ServeRunsWithoutDDLPrivileges(t *testing.T) {
	t.Parallel()
	place := testservice.FreshPostgres(t)
	psql := func(statements string) {
		t.Helper()
		command := exec.Command("psql", place, "-v", "ON_ERROR_STOP=1", "-q1")
		command.Stdin = strings.NewReader(statements)
		if text, err := command.CombinedOutput(); err != nil {
			t.Fatalf("psql: %v: %s", err, text)
		}
	}

	code, statements, stderr := runHere(t, "migrate", "sql", "--store", place)
	if code != cli.ExitOK || !strings.HasPrefix(statements, "CREATE SCHEMA") {
		t.Fatalf("got %d, %q, %q", code, statements, stderr)
	}

	psql(statements)
	if code, out, stderr := runHere(t, "migrate", "status", "--store", place); code != cli.ExitOK ||
		strings.Contains(out, "missing ") || !strings.Contains(out, "applied  table payments") {
		t.Errorf("status afterwards: got %d, %q, %q", code, out, stderr)
	}
	if code, out, stderr := runHere(t, "migrate", "sql", "--store", place); code != cli.ExitOK || out != "" {
		t.Errorf("sql afterwards: got %d, %q, %q, want nothing", code, out, stderr)
	}

	s := startServe(t, t.TempDir(), "--store", testservice.PostgresApp(t, place, "retryproof"))
	if got := s.pay("k1", 3000); got.status != http.StatusCreated {
		t.Errorf("got %d %s, want 201", got.status, got.body)
	}

	s.eventually("/merchants/m1/balance", `15000`)
	s.stop()
}
