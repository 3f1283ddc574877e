package main

import (
	"bytes"
	"database/sql"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
	"github.com/retryproof/retryproof/internal/testing/etcdtest"
	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// installation is a database with the Regions R1 and R2, of which R1 is running.
type installation struct {
	t      *testing.T
	path   string
	data   string // of R1
	listen map[string]string
	r1     *served
}

func startInstallation(t *testing.T) *installation {
	i := &installation{t: t, listen: map[string]string{"R1": clitest.FreeAddress(t), "R2": clitest.FreeAddress(t)}}
	i.path, i.data = i.newDatabase(), t.TempDir()
	i.r1 = startServe(t, i.data, i.flags("R1", i.path)...)
	i.r1.eventually("/region", "heartbeat")
	return i
}

// newDatabase creates a database that lists both Regions, and returns its path.
func (i *installation) newDatabase() string {
	path := filepath.Join(i.t.TempDir(), "ledger.db")
	i.want(cli.ExitOK, "applied", "migrate", "up", "--store", "sqlite:"+path)
	for name, address := range i.listen {
		i.want(cli.ExitOK, "", "regions", "--store", "sqlite:"+path, "add", name, "http://"+address)
	}
	return path
}

func (i *installation) flags(name, path string) []string {
	return []string{"--region", name, "--cross-region", "forward", "--listen", i.listen[name], "--store", "sqlite:" + path}
}

// want runs a command and checks its exit code and a part of its output.
func (i *installation) want(code int, text string, args ...string) {
	i.t.Helper()
	got, stdout, stderr := runHere(i.t, args...)
	if got != code || !strings.Contains(stdout+stderr, text) {
		i.t.Fatalf("%v: got exit code %d and %q, want %d and %q", args, got, stdout+stderr, code, text)
	}
}

func (i *installation) regions(code int, text string, args ...string) {
	i.t.Helper()
	i.want(code, text, append([]string{"regions", "--store", "sqlite:" + i.path}, args...)...)
}

// copyDatabase returns the path of a backup that lacks R1's latest heartbeat.
func (i *installation) copyDatabase() string {
	db, err := sql.Open("sqlite", "file:"+i.path+"?_pragma=busy_timeout(30000)")
	if err != nil {
		i.t.Fatal(err)
	}
	defer func() { _ = db.Close() }()

	path := filepath.Join(i.t.TempDir(), "copy.db")
	if _, err := db.ExecContext(i.t.Context(), "VACUUM INTO ?", path); err != nil {
		i.t.Fatal(err)
	}
	i.want(cli.ExitOK, "", "regions", "--store", "sqlite:"+path, "list")

	// The second heartbeat from now is certainly newer than the copy.
	var description string
	for range 2 {
		for before := i.r1.get("/region").body; ; _ = clock.System().Sleep(i.t.Context(), 50*time.Millisecond) {
			description = i.r1.get("/region").body
			if description != before && strings.Contains(description, "heartbeat") {
				break
			}
		}
	}

	// R1 omits its heartbeat whenever the next one is late, and R2 would then start. Serve this one.
	r1 := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, description)
	}))
	i.t.Cleanup(r1.Close)
	i.want(cli.ExitOK, "", "regions", "--store", "sqlite:"+path, "add", "R1", r1.URL)
	return path
}

func TestRegions_DisagreementFailsStartAndChangesNothing(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it starts the service several times; set -short=false")
	}
	i := startInstallation(t)

	empty, unlisted := filepath.Join(t.TempDir(), "empty.db"), i.newDatabase()
	i.want(cli.ExitOK, "", "regions", "--store", "sqlite:"+unlisted, "remove", "R2")

	for name, c := range map[string]struct {
		path, hint string
		flags      []string
	}{
		"missing database":   {path: empty, hint: "does not exist"},
		"Region not listed":  {path: unlisted, hint: "is not a Region of installation"},
		"other installation": {path: i.newDatabase(), hint: "uses a different database"},
		"copied database":    {path: i.copyDatabase(), hint: "is a copy"},
		"no homes":           {i.path, "merchant homes: off here, but on in R1", []string{"--cross-region", "local"}},
		"strong claims":      {i.path, "strong claims: on here, but off in R1", []string{"--keys", "etcd://127.0.0.1:1"}},
	} {
		data := filepath.Join(t.TempDir(), "data")
		before, _ := os.ReadFile(c.path)

		args := append([]string{"serve", "--data", data}, i.flags("R2", c.path)...)
		i.want(cli.ExitMisuse, c.hint, append(args, c.flags...)...)

		after, _ := os.ReadFile(c.path)
		if _, err := os.Stat(data); err == nil || c.path != i.path && !bytes.Equal(before, after) {
			t.Errorf("%s: the failed start created --data or changed the database", name)
		}
	}

	i.want(cli.ExitMisuse, "set --region", "serve", "--data", t.TempDir(), "--listen", "127.0.0.1:0", "--store", "sqlite:"+i.path)
	i.regions(cli.ExitOK, `"running":false,"merchants":0}]`, "list", "--format", "json")
}

func TestRegions_OtherProcessorAccountFailsStart(t *testing.T) {
	t.Setenv("STRIPE_API_KEY", "sk_test_regions")
	t.Setenv("STRIPE_WEBHOOK_SECRET", "whsec_regions")

	i, otherAccount := startInstallation(t), startServe(t, t.TempDir(), "--store", "memory", "--queue", "memory")
	if got := i.r1.pay("tap", 3000); got.status != http.StatusCreated {
		t.Fatalf("got %+v, want 201", got)
	}

	args := append([]string{"serve", "--data", t.TempDir(), "--psp", otherAccount.url}, i.flags("R2", i.path)...)
	i.want(cli.ExitMisuse, "the database belongs to acct_", args...)

	r2 := startServe(t, t.TempDir(), append(i.flags("R2", i.path), "--psp", i.r1.url)...)
	if got := r2.pay("tap", 3000); !got.replayed {
		t.Errorf("retry in R2: got %+v, want a replay", got)
	}
	i.r1.wantCharges(1)
}

func TestRegions_MistypedURLDoesNotStopRunningInstallation(t *testing.T) {
	t.Parallel()
	i, staging := startInstallation(t), startInstallation(t)
	i.regions(cli.ExitOK, "", "add", "R2", staging.r1.url)

	i.r1.stop()
	r1 := startServe(t, i.data, i.flags("R1", i.path)...)
	r1.eventually("/metrics", "retryproof_region_disagreements 1")
}

func TestRegions_CommandsRejectUnsafeChanges(t *testing.T) {
	t.Parallel()
	i := startInstallation(t)
	i.r1.pay("tap", 3000)

	i.regions(cli.ExitOK, "m1\tR1", "list", "--merchants")
	i.regions(cli.ExitMisuse, "https", "add", "R3", "http://r3.example")
	i.regions(cli.ExitMisuse, "is not a Region", "move", "--merchant", "m1", "--to", "R3")
	i.regions(cli.ExitMisuse, "is not a Region", "move", "--from", "R3", "--to", "R1")
	i.regions(cli.ExitMisuse, "--from", "move", "--to", "R1")
	i.regions(cli.ExitFailure, "R2 is not running", "move", "--from", "R1", "--to", "R2")
	i.regions(cli.ExitFailure, "stop it first", "remove", "R1")

	i.regions(cli.ExitOK, "merchants moved: 1", "move", "--from", "R1", "--to", "R2", "--force")
	i.regions(cli.ExitOK, "merchants moved: 0", "move", "--from", "R1", "--to", "R2", "--force")
	i.regions(cli.ExitFailure, `still the home of "m1"`, "remove", "R2")
	if got := i.r1.pay("tap-2", 3000); got.status != http.StatusServiceUnavailable {
		t.Errorf("while the home is down: got %+v, want 503", got)
	}
	i.r1.wantCharges(1)
}

func TestRegions_LostQuorumRejectsPaymentsUntilRestored(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Run(t, etcdtest.Config{Program: testservice.Etcd(t), Members: 3})
	s := startServe(t, t.TempDir(), "--keys", cluster.URL(0))
	paid := s.pay("tap-1", 3000)
	if again := s.pay("tap-1", 3000); paid.status != http.StatusCreated || !again.replayed {
		t.Fatalf("got %+v and %+v, want one payment and its replay", paid, again)
	}

	for _, m := range cluster.Members[1:] {
		if err := m.Freeze(); err != nil {
			t.Fatal(err)
		}
	}

	if got := s.payOrder("43", "tap-2", 3000); got.status != http.StatusServiceUnavailable ||
		!strings.Contains(got.body, "same") {
		t.Errorf("without a majority: got %+v, want 503 and the key kept", got)
	}

	s.eventually("/readyz", "no quorum")
	s.wantCharges(1)
	for _, m := range cluster.Members[1:] {
		if err := m.Thaw(); err != nil {
			t.Fatal(err)
		}
	}

	for range 100 {
		got := s.payOrder("43", "tap-2", 3000)
		if got.status == http.StatusCreated {
			s.wantCharges(2)
			return
		}
		_ = clock.System().Sleep(t.Context(), 200*time.Millisecond)
	}

	t.Error("payments still fail after the quorum was restored")
}

// The tools' binary has a migrate command too, but that creates only the library's tables.
func TestRegions_MissingTablesNameThisBinary(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "empty.db")
	clitest.WriteFile(t, path, "")

	i := &installation{t: t, path: path}
	i.regions(cli.ExitFailure, "created by retryproof-payments migrate up", "list")
}
