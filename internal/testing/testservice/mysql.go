package testservice

import (
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"hash/crc32"
	"io"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// FreshMySQL creates a MySQL or MariaDB database and returns its mysql:// URL. The URL's user has
// the rights that the MySQL guide lists for migrations. The database and the user are dropped when
// the test ends.
//
// The test binary must import go-sql-driver/mysql, which this module does not depend on.
func FreshMySQL(t testing.TB) string {
	t.Helper()
	return FreshMySQLOn(t, need(t, EnvMySQL, "MariaDB"))
}

// FreshMySQLOn is like [FreshMySQL], given the superuser's URL of a server from [StartMySQL].
func FreshMySQLOn(t testing.TB, server string) string {
	t.Helper()
	name := createMySQLDatabase(t, server)
	return documentedUser(t, parseURL(t, server).JoinPath(name).String(), "migrator")
}

// MySQLApp returns the URL of a database from [FreshMySQL] for a new user, which has the rights that
// the MySQL guide lists for a service.
func MySQLApp(t testing.TB, database string) string {
	t.Helper()
	return documentedUser(t, database, "app")
}

// MySQLAdmin runs a statement as the superuser. In it, {database} and {user} stand for those of the URL.
func MySQLAdmin(t testing.TB, database, statement string) {
	t.Helper()
	address := parseURL(t, database)
	names := strings.NewReplacer("{database}", address.Path[1:], "{user}", address.User.Username())

	server := parseURL(t, need(t, EnvMySQL, "MariaDB"))
	server.Host = address.Host
	execMySQL(t, server.String(), names.Replace(statement))
}

// documentedUser creates a user for the database with the given URL, and returns that user's URL. It
// takes the GRANT statement for role ("app" or "migrator") from the MySQL guide, so that tests verify
// the documented rights.
func documentedUser(t testing.TB, database, role string) string {
	t.Helper()
	address, password := parseURL(t, database), rand.Text()
	address.User = url.UserPassword("test_"+strings.ToLower(rand.Text()), password)
	database = address.String()

	MySQLAdmin(t, database, "CREATE USER {user} IDENTIFIED BY '"+password+"'")
	t.Cleanup(func() { MySQLAdmin(t, database, "DROP USER {user}") })

	target := "shop.* TO " + role + ";"
	grant := FindBlock(t, "library/mysql.md", target).Text
	MySQLAdmin(t, database, strings.Replace(grant, target, "{database}.* TO {user}", 1))
	return database
}

// FreshMySQLAsSuperuser is like [FreshMySQL], but returns a superuser's URL on a second server.
// That server is reserved for the one test that changes global settings.
func FreshMySQLAsSuperuser(t testing.TB) string {
	t.Helper()
	server := need(t, EnvMySQLSpare, "a second MariaDB server")
	name := createMySQLDatabase(t, server)
	return parseURL(t, server).JoinPath(name).String()
}

// MySQLServer is a MySQL or MariaDB server that belongs to one test, and has a binary log.
type MySQLServer struct {
	URL string // for the superuser; each start changes the port

	t       testing.TB
	id      uint32
	command *exec.Cmd
	stdin   io.Closer
}

// StartMySQL starts an empty server with a random server_id, and kills it when the test ends.
func StartMySQL(t testing.TB) *MySQLServer {
	t.Helper()
	s := &MySQLServer{t: t, id: crc32.ChecksumIEEE([]byte(rand.Text()))}
	s.Start()
	t.Cleanup(s.Kill)
	return s
}

// Start starts the server again after [MySQLServer.Kill].
func (s *MySQLServer) Start() {
	s.t.Helper()
	script := need(s.t, EnvMySQLPrivate, "a private MariaDB server")
	s.command = exec.Command(script, fmt.Sprint(s.id)) //nolint:gosec // set by the developer
	s.command.Stderr = os.Stderr

	stdout, err := s.command.StdoutPipe()
	if err != nil {
		s.t.Fatal(err)
	}
	if s.stdin, err = s.command.StdinPipe(); err != nil {
		s.t.Fatal(err)
	}
	if err := s.command.Start(); err != nil {
		s.t.Fatal(err)
	}
	if _, err := fmt.Fscanln(stdout, &s.URL); err != nil {
		s.t.Fatalf("%s printed no URL: %v", script, err)
	}
}

// Kill ends the server with SIGKILL, and waits for that. The script that runs the server sends the
// signal when its standard input is closed.
func (s *MySQLServer) Kill() {
	_ = s.stdin.Close()
	_ = s.command.Wait()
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
