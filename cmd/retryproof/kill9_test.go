package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/clitest"
	"github.com/retryproof/retryproof/internal/testservice"
)

// kill9 kills the server a few times while buyers pay.
func kill9(t *testing.T, args ...string) {
	t.Helper()
	dir := t.TempDir()
	if text, err := exec.CommandContext(t.Context(), "go", "build", "-o", dir, "./kill9").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, text)
	}
	args = append([]string{"--binary", os.Args[0], "--listen", freeAddress(t), "--data", filepath.Join(dir, "data"),
		"--kills", "3", "--buyers", "10", "--max-life", "1500ms"}, args...)
	killer := exec.CommandContext(t.Context(), filepath.Join(dir, "kill9"), args...)
	killer.Env = append(os.Environ(), asCommand+"=1")
	text, err := killer.CombinedOutput()
	t.Logf("%s", text)
	if err != nil {
		t.Errorf("kill9: %v", err)
	}
	if got, want := strings.Count(string(text), "kill9: kill "), 3; got != want {
		t.Errorf("kills: got %d, want %d", got, want)
	}
}

// portsTried counts, so that no two tests get one port.
var portsTried atomic.Int64

// freeAddress is one that nobody listens on. Its port is below those that the system hands out: one of those may become
// another test's before the server listens, or between two of its lives.
func freeAddress(t *testing.T) string {
	t.Helper()
	for range 1000 {
		address := fmt.Sprint("127.0.0.1:", 10_000+(int64(os.Getpid())*101+portsTried.Add(1))%10_000)
		c, err := net.Dial("tcp", address)
		if err != nil {
			return address
		}
		_ = c.Close()
	}
	t.Fatal("no port is free")
	return ""
}

func TestKill9LosesAndDoublesNothing(t *testing.T) {
	t.Parallel()
	kill9(t)
}

// TestKill9LosesAndDoublesNothingOnServers uses PostgreSQL and a NATS server.
func TestKill9LosesAndDoublesNothingOnServers(t *testing.T) {
	t.Parallel()
	kill9(t, "--store", clitest.FreshDatabase(t), "--queue", testservice.NATS(t))
}

func TestKill9LosesAndDoublesNothingOnKafka(t *testing.T) {
	t.Parallel()
	kill9(t, "--store", clitest.FreshDatabase(t), "--queue", testservice.Kafka(t))
}

// TestKill9LosesAndDoublesNothingWithKeysInValkey has the keys and the window of orders on another server.
func TestKill9LosesAndDoublesNothingWithKeysInValkey(t *testing.T) {
	t.Parallel()
	url := testservice.Valkey(t)
	kill9(t, "--", "--keys", url, "--window", url)
}
