//go:build integration && linux

package partition

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store/sqlite"
)

// payments is how many calls are in the sockets during the cut. The even ones are requests of Do, and
// the odd ones are started.
const payments = 8

// patience limits every wait.
const patience = 5 * time.Minute

// The kernel retransmits a request long after its call has timed out. If that outlasts the search, a
// started payment is made twice, and a request of Do is charged although it has failed.
func TestSearchLag_TimedOutRequestIsNotDeliveredAfterACut(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it waits for the kernel's timers; set -short=false")
	}
	if os.Getenv(envInNamespace) == "" {
		rerunInNamespace(t)
		return
	}

	for name, test := range map[string]struct{ http2, killed bool }{
		"HTTP1":        {},
		"HTTP2":        {http2: true},
		"HTTP1 killed": {killed: true},
		"HTTP2 killed": {http2: true, killed: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var b bank
			b.connected.Add(payments)
			cutRoute, healthyRoute := b.listen(t, test.http2), b.listen(t, test.http2)

			path := filepath.Join(t.TempDir(), "shop.db")
			healthy, err := openShop(t.Context(), path, healthyRoute.URL, healthyRoute.Client())
			must(t, err)
			t.Cleanup(func() { _ = healthy.db.Close() })

			replica := startReplica(t, path, cutRoute.URL)
			replica.await("connected")
			repair := dropPackets(t, cutRoute.Listener)
			replica.proceed()
			replica.await("sent")
			if !hasQueuedBytes(t, cutRoute.Listener) {
				t.Fatal("no request is waiting in a socket")
			}
			if test.killed {
				replica.kill()
			}

			// The cut ends at the worst time: just after the searches have decided every outcome.
			states := healthy.finish(t)
			repair()
			eventually(t, "empty sockets", func() bool { return !hasQueuedBytes(t, cutRoute.Listener) })
			replica.kill()
			cutRoute.Close() // waits for the requests that have arrived

			for n, state := range states {
				wantState, wantCharges := retryproof.StateFailed, 0
				if isStarted(n) {
					wantState, wantCharges = retryproof.StateSucceeded, 1
				}
				if charges := b.chargesOf(n); state != wantState || charges != wantCharges {
					t.Errorf("payment %d is %s with %d charges, want %s with %d", n, state, charges, wantState, wantCharges)
				}
			}
		})
	}
}

func isStarted(payment int) bool { return payment%2 == 1 }

func scopeOf(payment int) retryproof.Scope {
	return retryproof.Scope{Caller: fmt.Sprint("buyer", payment), Key: "k1"}
}

// bank charges for every request that it receives, and its search has no delay.
type bank struct {
	connected sync.WaitGroup

	mu      sync.Mutex
	charges map[string]int // by payment
}

func (b *bank) listen(t *testing.T, http2 bool) *httptest.Server {
	mux := http.NewServeMux()

	// These requests wait for each other, so that HTTP/1.1 opens a connection for each.
	mux.HandleFunc("GET /connect", func(_ http.ResponseWriter, r *http.Request) {
		if (r.ProtoMajor == 2) != http2 {
			t.Errorf("the replica uses %s", r.Proto)
		}
		b.connected.Done()
		b.connected.Wait()
	})
	mux.HandleFunc("POST /charges/{payment}", func(_ http.ResponseWriter, r *http.Request) {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.charges == nil {
			b.charges = map[string]int{}
		}
		b.charges[r.PathValue("payment")]++
	})
	mux.HandleFunc("GET /charges/{payment}", func(w http.ResponseWriter, r *http.Request) {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.charges[r.PathValue("payment")] == 0 {
			w.WriteHeader(http.StatusNotFound)
		}
	})

	server := httptest.NewUnstartedServer(mux)
	server.EnableHTTP2 = http2
	server.StartTLS()
	t.Cleanup(server.Close)
	return server
}

func (b *bank) chargesOf(payment int) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.charges[fmt.Sprint(payment)]
}

// shop is one replica of a service that pays through the bank.
type shop struct {
	db     *sqlite.Store
	client *retryproof.Client[*sql.Tx]
	pay    *retryproof.Runner[*sql.Tx, int, string, string]
}

func openShop(ctx context.Context, path, bankURL string, web *http.Client) (*shop, error) {
	db, err := sqlite.Open(ctx, sqlite.Config{Path: path, Migrate: true})
	if err != nil {
		return nil, err
	}
	client, err := retryproof.New(db, retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, err
	}

	send := func(method string) func(context.Context, string, int) (string, error) {
		return func(ctx context.Context, key string, payment int) (string, error) {
			request, err := http.NewRequestWithContext(ctx, method, fmt.Sprint(bankURL, "/charges/", payment), nil)
			if err != nil {
				return "", err
			}
			response, err := web.Do(request)
			if err != nil {
				return "", err
			}
			_ = response.Body.Close()

			if response.StatusCode == http.StatusNotFound {
				return "", retryproof.ErrNotAtProvider
			}
			return key, nil
		}
	}

	// The times are short only so that the test is.
	pay, err := retryproof.Define(client, "pay", retryproof.Operation[*sql.Tx, int, string, string]{
		Call:      send(http.MethodPost),
		Repeat:    retryproof.Never(),
		Lookup:    send(http.MethodGet),
		SearchLag: time.Second,
		Reference: func(key string) string { return key },
		Timeout:   4 * time.Second,
		Recovery:  retryproof.RecoveryConfig{Timeout: 8 * time.Second},
	})
	return &shop{db: db, client: client, pay: pay}, err
}

// finish runs recovery until every payment has an outcome, and returns the outcomes.
func (s *shop) finish(t *testing.T) (states [payments]retryproof.State) {
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = s.client.Run(ctx) })
	defer running.Wait()
	defer stop()

	for n := range states {
		eventually(t, fmt.Sprint("the outcome of payment ", n), func() bool {
			record, err := s.pay.Get(ctx, s.pay.ID(scopeOf(n)))
			must(t, err)
			states[n] = record.State
			return record.State.Final()
		})
	}
	return states
}

const envInNamespace = "RETRYPROOF_TEST_IN_NAMESPACE"

// rerunInNamespace runs the test again in a new network namespace, whose firewall affects nothing else.
func rerunInNamespace(t *testing.T) {
	for _, tool := range []string{"unshare", "ip", "nft"} {
		testservice.Tool(t, tool)
	}
	run := func(command ...string) ([]byte, error) {
		enter := []string{"--map-root-user", "--net", "sh", "-c", `ip link set lo up && exec "$@"`, "sh"}
		cmd := exec.CommandContext(t.Context(), "unshare", append(enter, command...)...)
		cmd.Env = append(os.Environ(), envInNamespace+"=1")
		return cmd.CombinedOutput()
	}

	// Containers usually forbid namespaces, and no script can change that. So unlike a missing tool,
	// this is no failure in CI.
	if output, err := run("nft", "add table ip probe"); err != nil {
		t.Skipf("missing test dependency: network namespaces; run as root (in Docker, with --privileged), "+
			"or set -short to leave this test out (%v: %s)", err, output)
	}
	if output, err := run(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.parallel=4"); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
}

func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()

	for !done() {
		if clock.System().Sleep(ctx, 100*time.Millisecond) != nil {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
