package testservice

import (
	"context"
	"crypto/rand"
	"database/sql"
	"net/url"
	"strings"
	"testing"
	"time"
)

// FreshMySQL creates a MySQL or MariaDB database and returns its mysql:// URL. The URL's user has
// rights on that database only, as in production, so a statement that needs a global privilege
// fails. The database and the user are dropped when the test ends.
//
// The test binary must import go-sql-driver/mysql, which this module does not depend on.
func FreshMySQL(t testing.TB) string {
	t.Helper()
	server := need(t, EnvMySQL, "MariaDB")
	name := createMySQLDatabase(t, server)

	password := rand.Text()
	execMySQL(t, server, "CREATE USER "+name+" IDENTIFIED BY '"+password+"'")
	t.Cleanup(func() { execMySQL(t, server, "DROP USER "+name) })
	execMySQL(t, server, "GRANT ALL ON "+name+".* TO "+name)

	database := parseURL(t, server).JoinPath(name)
	database.User = url.UserPassword(name, password)
	return database.String()
}

// FreshMySQLAsSuperuser is like [FreshMySQL], but returns a superuser's URL on a second server.
// That server is reserved for the one test that changes global settings.
func FreshMySQLAsSuperuser(t testing.TB) string {
	t.Helper()
	server := need(t, EnvMySQLSpare, "a second MariaDB server")
	name := createMySQLDatabase(t, server)
	return parseURL(t, server).JoinPath(name).String()
}

// MySQLDSN converts a mysql:// URL to a DSN for [sql.Open], without parameters.
func MySQLDSN(t testing.TB, address string) string {
	t.Helper()
	u := parseURL(t, address)
	password, _ := u.User.Password()
	database := strings.TrimPrefix(u.Path, "/")
	return u.User.Username() + ":" + password + "@tcp(" + u.Host + ")/" + database
}

func createMySQLDatabase(t testing.TB, server string) string {
	t.Helper()
	name := "test_" + strings.ToLower(rand.Text())
	execMySQL(t, server, "CREATE DATABASE "+name)
	t.Cleanup(func() { execMySQL(t, server, "DROP DATABASE "+name) })
	return name
}

func execMySQL(t testing.TB, server, statement string) {
	t.Helper()
	admin, err := sql.Open("mysql", MySQLDSN(t, server))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = admin.Close() }()

	// The test's context is canceled before cleanup, where a leaked transaction would block DROP.
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()

	if _, err := admin.ExecContext(ctx, statement); err != nil {
		t.Fatalf("%s: %v", statement, err)
	}
}

func parseURL(t testing.TB, address string) *url.URL {
	t.Helper()
	u, err := url.Parse(address)
	if err != nil {
		t.Fatal(err)
	}
	return u
}
