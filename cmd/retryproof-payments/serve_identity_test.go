package main

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
)

// wantStartError asserts that serve exits with a usage error containing hint.
func wantStartError(t *testing.T, hint string, args ...string) {
	t.Helper()
	code, stdout, stderr := runHere(t, append([]string{"serve", "--listen", "127.0.0.1:0"}, args...)...)
	if code != cli.ExitMisuse || stdout != "" || !strings.Contains(stderr, hint) {
		t.Errorf("got %d, %q, %q, want 2 and %q", code, stdout, stderr, hint)
	}
}

func remove(t *testing.T, paths ...string) {
	t.Helper()
	for _, p := range paths {
		found, err := filepath.Glob(p)
		if err != nil || len(found) == 0 {
			t.Fatalf("%s: got %v %v, want something to remove", p, found, err)
		}
		for _, f := range found {
			if err := os.RemoveAll(f); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestServe_RejectsLostEmulatorJournal(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	s := startServe(t, data)
	if got := s.pay("key-1", 3000); got.status != http.StatusCreated {
		t.Fatalf("got %+v, want 201", got)
	}
	s.stop()
	remove(t, filepath.Join(data, "psp.db*"))
	for range 2 { // the empty journal created by the first attempt must be rejected too
		wantStartError(t, "psp.db was lost", "--data", data)
	}
}

// The provider and the queue still hold the first database's IDs. Without the installation ID, they
// would treat the second payment as a duplicate.
func TestServe_NewDatabaseChargesAndCreditsAgain(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	for process := range 2 {
		s := startServe(t, data, "--store", "sqlite:"+filepath.Join(t.TempDir(), "new.db"))
		if got := s.pay("key-1", 3000); got.status != http.StatusCreated {
			t.Fatalf("run %d: got %+v, want 201", process, got)
		}
		s.eventually("/merchants/m1/balance", `"balance":15000`)
		s.wantCharges(process + 1)
		s.stop()
	}
}

func TestServe_MemoryStoreRequiresMemoryQueue(t *testing.T) {
	t.Parallel()
	wantStartError(t, "--queue memory too", "--data", t.TempDir(), "--store", "memory")
	wantStartError(t, "--queue memory too", "--data", t.TempDir(), "--store", "memory",
		"--queue", "nats://127.0.0.1:1")
	wantStartError(t, "--store memory too", "--data", t.TempDir(), "--queue", "memory")
}

func TestServe_IsBoundToItsProcessorAccountAndMode(t *testing.T) {
	t.Setenv("STRIPE_API_KEY", "sk_test_first")
	t.Setenv("STRIPE_WEBHOOK_SECRET", "whsec_1")
	processor := startServe(t, t.TempDir(), "--store", "memory", "--queue", "memory")
	other := startServe(t, t.TempDir(), "--store", "memory", "--queue", "memory")

	data := t.TempDir()
	s := startServe(t, data, "--psp", processor.url)
	if got := s.pay("key-1", 3000); got.status != http.StatusCreated {
		t.Fatalf("got %+v, want 201", got)
	}
	s.stop()

	wantStartError(t, "the database belongs to acct_", "--data", data, "--psp", other.url)
	wantStartError(t, "the database belongs to acct_", "--data", data, "--psp", "emulator")

	processor.stop()
	launchServe(t, data, "--psp", processor.url).stop() // an outage does not block a restart

	t.Setenv("STRIPE_API_KEY", "sk_live_second")
	merchants := filepath.Join(t.TempDir(), "merchants.json")
	if err := os.WriteFile(merchants, []byte(`{"0123456789abcdef":"m1"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	wantStartError(t, "(live mode)", "--data", data, "--merchants", merchants, "--psp", "https://127.0.0.1:1")
}
