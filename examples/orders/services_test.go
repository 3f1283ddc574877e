package orders_test

import (
	"bytes"
	"context"
	"database/sql"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/store/sqlite"
)

// programs are the services, built once.
var programs = sync.OnceValues(func() (string, error) {
	dir, err := os.MkdirTemp("", "retryproof-orders-")
	if err != nil {
		return "", err
	}
	out, err := exec.Command("go", "build", "-o", dir, "./pgx", "./databasesql", "./gorm", "./sqlc", "./sqlite", "./consumer", "./card").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("go build: %w\n%s", err, out)
	}
	return dir, nil
})

func TestMain(m *testing.M) {
	code := m.Run()
	if dir, err := programs(); err == nil {
		_ = os.RemoveAll(dir)
	}
	os.Exit(code)
}

// database is one of a test's own, as the service and as the test open it.
type database struct {
	*sql.DB
	url string
}

var databases atomic.Int64

func newDatabase(t *testing.T, service string) database {
	t.Helper()
	driver, address := "sqlite", filepath.Join(t.TempDir(), "orders.db")
	source := sqlite.Config{Path: address}.DSN()
	if service != "sqlite" {
		driver, address = "pgx", postgresDatabase(t)
		source = address
	}
	db, err := sql.Open(driver, source)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = db.Close() })
	return database{db, address}
}

func postgresDatabase(t *testing.T) string {
	t.Helper()
	server, err := url.Parse(testservice.Postgres(t))
	if err != nil {
		t.Fatal(err)
	}
	admin, err := sql.Open("pgx", server.String())
	if err != nil {
		t.Fatal(err)
	}
	name := fmt.Sprintf("orders_%d_%d", os.Getpid(), databases.Add(1))
	if _, err := admin.Exec("CREATE DATABASE " + name); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_, _ = admin.Exec("DROP DATABASE " + name + " WITH (FORCE)")
		_ = admin.Close()
	})
	server.Path = "/" + name
	settings := server.Query()
	settings.Set("search_path", "public") // a role called retryproof would look into its schema first
	server.RawQuery = settings.Encode()
	return server.String()
}

func (d database) exec(t *testing.T, statement string) {
	t.Helper()
	if _, err := d.Exec(statement); err != nil {
		t.Fatalf("%s: %v", statement, err)
	}
}

func (d database) number(t *testing.T, query string) (n int64) {
	t.Helper()
	if err := d.QueryRow(query).Scan(&n); err != nil {
		t.Fatalf("%s: %v", query, err)
	}
	return n
}

// launch runs a program of this module until the test ends.
func launch(t *testing.T, name string, env ...string) (ended <-chan struct{}) {
	t.Helper()
	dir, err := programs()
	if err != nil {
		t.Fatal(err)
	}
	return keepRunning(t, exec.Command(filepath.Join(dir, name)), env...)
}

func keepRunning(t *testing.T, program *exec.Cmd, env ...string) (ended <-chan struct{}) {
	t.Helper()
	var log bytes.Buffer
	program.Stdout, program.Stderr = &log, &log
	program.Env = append(os.Environ(), env...)
	if err := program.Start(); err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() { _ = program.Wait(); close(done) }()
	t.Cleanup(func() {
		_ = program.Process.Kill()
		if <-done; t.Failed() {
			t.Logf("%s said:\n%s", program.Path, log.String())
		}
	})
	return done
}

// start runs a service and returns the URL of its orders.
func start(t *testing.T, service, databaseURL string, env ...string) string {
	t.Helper()
	address := freeAddress(t)
	waitForServer(t, address, launch(t, service, append(env, "DATABASE_URL="+databaseURL, "LISTEN="+address)...))
	return "http://" + address + "/orders"
}

func freeAddress(t *testing.T) string {
	t.Helper()
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = free.Close() }()
	return free.Addr().String()
}

func waitForServer(t *testing.T, address string, ended <-chan struct{}) {
	t.Helper()
	waitFor(t, "server", func() bool {
		select {
		case <-ended:
			t.Fatal("the program has ended")
		default:
		}
		conn, err := net.Dial("tcp", address)
		if err == nil {
			_ = conn.Close()
		}
		return err == nil
	})
}

func waitFor(t *testing.T, what string, there func() bool) {
	t.Helper()
	end := time.After(time.Minute)
	for !there() {
		select {
		case <-end:
			t.Fatalf("no %s after a minute", what)
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// answer is what a customer hears.
type answer struct {
	status   int
	body     string
	replayed bool
}

func post(t *testing.T, service, account, key, body string) answer {
	t.Helper()
	r, err := http.NewRequestWithContext(context.Background(), http.MethodPost, service, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	r.SetBasicAuth(account, "demo")
	r.Header.Set("Idempotency-Key", key)
	got, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = got.Body.Close() }()
	text, err := io.ReadAll(got.Body)
	if err != nil {
		t.Fatal(err)
	}
	return answer{got.StatusCode, string(text), got.Header.Get("Idempotency-Replayed") == "true"}
}

func (a answer) check(t *testing.T, status int, replayed bool) {
	t.Helper()
	if a.status != status || a.replayed != replayed {
		t.Errorf("got %+v, want %d, replayed %v", a, status, replayed)
	}
}
