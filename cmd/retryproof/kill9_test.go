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

	args = append([]string{
		"--binary", os.Args[0], "--listen", freeAddress(t), "--data",
		filepath.Join(dir, "data"),
		"--kills", "3", "--buyers", "10", "--max-life", "1500ms",
	}, args...)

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

// portsTried gives each freeAddress call a different port.
var portsTried atomic.Int64

// freeAddress returns an unused address below the ephemeral port range. An ephemeral port could be
// taken by another test before the server starts or while it restarts.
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

func TestKill9_Embedded(t *testing.T) {
	t.Parallel()
	kill9(t)
}

func TestKill9_PostgresAndNATS(t *testing.T) {
	t.Parallel()
	kill9(t, "--store", clitest.FreshDatabase(t), "--queue", testservice.NATS(t))
}

func TestKill9_PostgresAndKafka(t *testing.T) {
	t.Parallel()
	kill9(t, "--store", clitest.FreshDatabase(t), "--queue", testservice.Kafka(t))
}

func TestKill9_KeysInValkey(t *testing.T) {
	t.Parallel()
	url := testservice.Valkey(t)
	kill9(t, "--", "--keys", url, "--window", url)
}
