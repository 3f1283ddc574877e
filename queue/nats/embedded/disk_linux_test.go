package embedded_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/queue/nats/embedded"
	"github.com/retryproof/retryproof/retrytype"
)

// The test reruns itself in a user namespace, where it may mount a small tmpfs.
func TestServer_RecoversFromFullDisk(t *testing.T) {
	t.Parallel()
	const child = "RETRYPROOF_TEST_TMPFS"
	if dir := os.Getenv(child); dir != "" {
		fillAndFreeDisk(t, dir)
		return
	}

	const mount = `mount -t tmpfs -o size=16m tmpfs "$` + child + `" && exec "$@"`
	run := func(command ...string) ([]byte, error) {
		cmd := exec.CommandContext(t.Context(), "unshare", append([]string{"-rm", "sh", "-c", mount, "sh"}, command...)...)
		cmd.Env = append(os.Environ(), child+"="+t.TempDir())
		return cmd.CombinedOutput()
	}
	if out, err := run("true"); err != nil {
		t.Skipf("cannot mount a tmpfs (%v: %s); set RETRYPROOF_TEST_TMPFS to an empty one of 16 MiB", err, out)
	}
	if out, err := run(os.Args[0], "-test.run=^"+t.Name()+"$"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

func fillAndFreeDisk(t *testing.T, dir string) {
	q := dial(t, start(t, embedded.Config{Dir: filepath.Join(dir, "nats")}), nats.Config{})
	send(t, q, brokertest.Messages("a", 10, 1)...)
	check(t, q.Nack(t.Context(), next(t, q), 0))

	ballast := filepath.Join(dir, "ballast")
	if err := os.WriteFile(ballast, make([]byte, 16<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("filling the disk: got %v, want ENOSPC", err)
	}
	large := queue.Message{ID: "b", Group: "g0", Body: make([]byte, 64<<10)}
	for range 2 { // the retry must not be acknowledged as a duplicate
		if sendBriefly(t, q, large) == retrytype.Done {
			t.Fatal("Send succeeded on a full disk")
		}
	}
	until(t, "Lag to report the failure", func() bool {
		_, err := q.Lag(t.Context(), subscription)
		return err != nil
	})

	check(t, os.Remove(ballast))
	until(t, "recovery", func() bool { return sendBriefly(t, q, large) == retrytype.Done })
	brokertest.Drain(t, q, subscription, 11)
}
