package testservice

import (
	"crypto/rand"
	"net/url"
	"os/exec"
	"strings"
	"testing"
)

// FreshPostgres creates a PostgreSQL database, returns its URL and drops it when the test ends.
func FreshPostgres(t testing.TB) string {
	t.Helper()
	admin := Postgres(t)
	server, err := url.Parse(admin)
	if err != nil {
		t.Fatal(err)
	}

	name := "test_" + strings.ToLower(rand.Text())
	SQL(t, admin, "CREATE DATABASE "+name)
	t.Cleanup(func() {
		SQL(t, admin, "DROP DATABASE "+name+" WITH (FORCE)")
	})

	server.Path = "/" + name
	return server.String()
}

// SQL runs a statement in the PostgreSQL database with the given URL.
func SQL(t testing.TB, database, statement string) {
	t.Helper()
	psql := exec.Command("psql", database, "-v", "ON_ERROR_STOP=1", "-qc", statement) //nolint:gosec // written by the test
	if text, err := psql.CombinedOutput(); err != nil {
		t.Fatalf("psql: %v: %s", err, text)
	}
}
