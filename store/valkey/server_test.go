package valkey_test

import (
	"context"
	"io"
	"net"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/testservice"
)

// server is one of a test's own, which may be emptied, filled and killed.
type server struct {
	*redis.Client
	process *exec.Cmd
}

// newServer starts the program that the shared server runs.
func newServer(t *testing.T, settings ...string) *server {
	t.Helper()
	shared := client(t, strings.TrimPrefix(testservice.Valkey(t), "valkey://"))
	_, text, _ := strings.Cut(shared.Info(t.Context(), "server").Val(), "\r\nexecutable:")
	program, _, _ := strings.Cut(text, "\r\n")
	address := freeAddress(t)
	_, port, _ := net.SplitHostPort(address)
	args := append([]string{"--bind", "127.0.0.1", "--port", port, "--save", "", "--dir", t.TempDir(), "--repl-diskless-sync-delay", "0"}, settings...)
	s := &server{client(t, address), exec.Command(testservice.Tool(t, program), args...)}
	if err := s.process.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.kill)
	s.until(t, func() bool { return s.Ping(t.Context()).Err() == nil })
	return s
}

func client(t *testing.T, address string) *redis.Client {
	t.Helper()
	c := redis.NewClient(&redis.Options{Addr: address})
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// kill ends the server without warning.
func (s *server) kill() {
	_ = s.process.Process.Kill()
	_ = s.process.Wait()
}

// until asks again for 10 s at most.
func (s *server) until(t *testing.T, holds func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10e9)
	defer cancel()
	for !holds() {
		if err := clock.System().Sleep(ctx, 10e6); err != nil {
			t.Fatal("the server does not get there")
		}
	}
}

func (s *server) do(t *testing.T, command ...any) {
	t.Helper()
	if err := s.Do(t.Context(), command...).Err(); err != nil {
		t.Fatalf("%v: %v", command, err)
	}
}

// freeAddress is one that nobody listens on, a moment ago.
func freeAddress(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	return l.Addr().String()
}

// address stays the same when another server takes over, as that of a managed service.
type address struct {
	net.Listener
	mu    sync.Mutex
	to    *server
	conns []net.Conn
}

func newAddress(t *testing.T, to *server) *address {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	a := &address{Listener: l, to: to}
	go a.serve()
	t.Cleanup(func() { _ = l.Close(); a.move(nil) })
	return a
}

func (a *address) serve() {
	for {
		c, err := a.Accept()
		if err != nil {
			return
		}
		a.mu.Lock()
		if a.to == nil {
			_ = c.Close()
		} else if up, err := net.Dial("tcp", a.to.Options().Addr); err != nil {
			_ = c.Close()
		} else {
			a.conns = append(a.conns, c, up)
			go func() { _, _ = io.Copy(up, c); _ = up.Close() }()
			go func() { _, _ = io.Copy(c, up); _ = c.Close() }()
		}
		a.mu.Unlock()
	}
}

// move cuts every connection; new ones are to another server.
func (a *address) move(to *server) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.to = to
	for _, c := range a.conns {
		_ = c.Close()
	}
	a.conns = nil
}
