package drivers

import (
	"context"
	"database/sql"
	"io"
	"net"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// endpoint is an address that follows the primary, like a virtual IP or a TCP proxy.
type endpoint struct {
	t        *testing.T
	listener net.Listener
	received atomic.Int64 // bytes from the servers

	mu     sync.Mutex
	target string
	conns  []net.Conn
}

func newEndpoint(t *testing.T, server string) *endpoint {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = listener.Close() })

	e := &endpoint{t: t, listener: listener}
	e.moveTo(server)
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			e.forward(client)
		}
	}()
	return e
}

func (e *endpoint) forward(client net.Conn) {
	e.mu.Lock()
	defer e.mu.Unlock()

	server, err := net.DialTimeout("tcp", e.target, time.Minute)
	if err != nil {
		_ = client.Close()
		return
	}
	e.conns = append(e.conns, client)

	pipe := func(to net.Conn, from io.Reader) {
		_, _ = io.Copy(to, from)
		_ = to.Close()
	}
	go pipe(client, io.TeeReader(server, byteCounter{&e.received}))
	go pipe(server, client)
}

type byteCounter struct{ total *atomic.Int64 }

func (c byteCounter) Write(p []byte) (int, error) {
	c.total.Add(int64(len(p)))
	return len(p), nil
}

// moveTo breaks all connections, and sends new ones to the server with the given URL.
func (e *endpoint) moveTo(server string) {
	e.mu.Lock()
	defer e.mu.Unlock()

	for _, conn := range e.conns {
		_ = conn.Close()
	}
	e.conns, e.target = nil, mustParseURL(e.t, server).Host
}

// url replaces the host in the URL of a database.
func (e *endpoint) url(database string) string {
	address := mustParseURL(e.t, database)
	address.Host = e.listener.Addr().String()
	return address.String()
}

func mustParseURL(t *testing.T, address string) *url.URL {
	parsed, err := url.Parse(address)
	must(t, err)
	return parsed
}

// awaitRow waits until query returns a row.
func awaitRow(t *testing.T, db *sql.DB, query string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	for db.QueryRowContext(ctx, query).Scan(new(any)) != nil {
		if clock.System().Sleep(ctx, 20*time.Millisecond) != nil {
			t.Fatalf("no row for %s", query)
		}
	}
}

// mysqlNode is a MySQL or MariaDB server in asynchronous replication.
type mysqlNode struct {
	*testservice.MySQLServer
	t *testing.T
}

func (n mysqlNode) superuser() *sql.DB {
	return connect(n.t, "mysql", testservice.MySQLDSN(n.t, n.URL))
}

func (n mysqlNode) exec(statements ...string) {
	n.t.Helper()
	db := n.superuser()
	for _, statement := range statements {
		_, err := db.ExecContext(n.t.Context(), statement)
		must(n.t, err)
	}
}

// follow makes n a standby. It reads the whole binary log of primary, and skips its own commits there.
func (n mysqlNode) follow(primary mysqlNode) {
	var version string
	must(n.t, n.superuser().QueryRow("SELECT @@version").Scan(&version))

	change := "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_USER = 'root', SOURCE_PORT = "
	if strings.Contains(version, "MariaDB") {
		change = "CHANGE MASTER TO MASTER_USE_GTID = no, MASTER_HOST = '127.0.0.1', MASTER_USER = 'root', MASTER_PORT = "
	}
	n.exec("SET GLOBAL read_only = ON", change+mustParseURL(n.t, primary.URL).Port(), "START REPLICA")
}

// stopFollowing ends replication once n has every commit that primary has made so far.
func (n mysqlNode) stopFollowing(primary mysqlNode) {
	marker := uniqueName()
	primary.exec("CREATE DATABASE " + marker)
	awaitRow(n.t, n.superuser(), "SHOW DATABASES LIKE '"+marker+"'")
	n.exec("STOP REPLICA", "RESET REPLICA ALL")
}

func (n mysqlNode) promote() { n.exec("SET GLOBAL read_only = OFF") }
