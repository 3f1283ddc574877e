package main

import (
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// The emulators and the embedded queue must not open ports. Runs in a subprocess so that other
// tests' sockets are not counted.
func TestServe_OpensOnlyOnePort(t *testing.T) {
	const child = "RETRYPROOF_TEST_PORTS"
	if os.Getenv(child) == "" {
		t.Parallel()
		c := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^"+t.Name()+"$", "-test.v")
		c.Env = append(os.Environ(), child+"=1")
		if text, err := c.CombinedOutput(); err != nil ||
			!strings.Contains(string(text), "--- PASS: "+t.Name()) {
			t.Errorf("%v:\n%s", err, text)
		}
		return
	}

	s := startServe(t, t.TempDir())
	if got := s.pay("key-1", 3000); got.status != http.StatusCreated {
		t.Errorf("got %+v, want 201", got)
	}
	if got := listening(t); got != 1 {
		t.Errorf("ports: got %d, want 1", got)
	}

	s.stop()
}

// listening counts this process's listening sockets.
func listening(t *testing.T) (n int) {
	t.Helper()
	mine := map[string]bool{}
	open, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}

	for _, f := range open {
		if to, err := os.Readlink("/proc/self/fd/" + f.Name()); err == nil {
			mine[to] = true
		}
	}

	for _, table := range []string{"tcp", "tcp6"} {
		text, err := os.ReadFile("/proc/self/net/" + table)
		if err != nil {
			continue // no IPv6
		}
		for line := range strings.Lines(string(text)) {
			if f := strings.Fields(line); len(f) > 9 && f[3] == "0A" && mine["socket:["+f[9]+"]"] {
				n++
			}
		}
	}

	return n
}
