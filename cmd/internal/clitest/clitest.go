// Package clitest provides helpers shared by the command tests.
package clitest

import (
	"bytes"
	"crypto/rand"
	"database/sql"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync"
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

// FreshMySQL creates a database, returns its URL and drops it when the test ends.
func FreshMySQL(t *testing.T) string {
	t.Helper()
	server, err := url.Parse(testservice.MySQL(t))
	if err != nil {
		t.Fatal(err)
	}
	admin, err := sql.Open("mysql", server.User.String()+"@tcp("+server.Host+")/")
	if err != nil {
		t.Fatal(err)
	}

	name := "test_" + strings.ToLower(rand.Text())
	t.Cleanup(func() {
		_, _ = admin.Exec("DROP DATABASE " + name)
		_ = admin.Close()
	})
	if _, err := admin.Exec("CREATE DATABASE " + name); err != nil {
		t.Fatal(err)
	}
	return server.JoinPath(name).String()
}

// Buffer collects a command's output. It is safe for concurrent use.
type Buffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
