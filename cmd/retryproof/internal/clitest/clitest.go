// Package clitest has what the tests of several commands need.
package clitest

import (
	"net/url"
	"os"
	"os/exec"
	"testing"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/entropy"
	"github.com/retryproof/retryproof/internal/testservice"
)

// WriteFile writes a file that only its user can read.
func WriteFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// FreshDatabase makes a database for this test, and drops it afterwards.
func FreshDatabase(t testing.TB) string {
	t.Helper()
	server, err := url.Parse(testservice.Postgres(t))
	if err != nil {
		t.Fatal(err)
	}
	name := "kill9_" + entropy.Token(entropy.System())[:8] + clock.System().Now().Format("_20060102")
	admin := server.String()
	sql := func(statement string) {
		t.Helper()
		text, err := exec.Command("psql", admin, "-v", "ON_ERROR_STOP=1", "-qc", statement).CombinedOutput()
		if err != nil {
			t.Fatalf("psql: %v: %s", err, text)
		}
	}
	sql("CREATE DATABASE " + name)
	t.Cleanup(func() { sql("DROP DATABASE " + name + " WITH (FORCE)") })
	server.Path = "/" + name
	return server.String()
}
