package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
	retryclient "github.com/retryproof/retryproof/idempotency/client"
)

var proxyKills = flag.Int("proxy-kills", 3, "number of kills in TestKill9_Proxy")

// Kills the proxy at random times while buyers order with retries. The upstream is not idempotent
// and drops one response in ten. For a longer run:
//
//	go test ./cmd/retryproof -run Kill9_Proxy -v -args -proxy-kills 100
func TestKill9_Proxy(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it kills a process and waits for its lease; set -short=false")
	}
	dir, address := t.TempDir(), clitest.FreeAddress(t)
	binary, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	service := &plainShop{respond: func(w http.ResponseWriter, r *http.Request, o shopOrder) {
		if o.ID%10 == 0 {
			hangUp(w, r, o)
		}
		w.WriteHeader(http.StatusCreated)
		_ = json.NewEncoder(w).Encode(o)
	}}

	config := lookupConfig(t, shopServer(t, service), "2s")
	start := func() *exec.Cmd {
		proxy := exec.CommandContext(t.Context(), binary, "proxy", "--config", config, "--listen", address,
			"--store", "sqlite:"+filepath.Join(dir, "keys.db"))
		proxy.Env = append(os.Environ(), asCommand+"=1")
		if err := proxy.Start(); err != nil {
			t.Fatal(err)
		}
		return proxy
	}

	proxy := start()
	transport, err := retryclient.NewTransport(retryclient.Config{
		Base:           &http.Transport{MaxIdleConnsPerHost: 20},
		MaxAttempts:    1_000_000,
		Backoff:        50 * time.Millisecond,
		MaxBackoff:     time.Second,
		AttemptTimeout: 10 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}

	client := &http.Client{Transport: transport}
	var buyers sync.WaitGroup
	var leave atomic.Bool
	var acknowledged atomic.Int64
	for who := range 20 {
		buyers.Go(func() {
			for n := 0; !leave.Load(); n++ {
				resp, err := client.Post("http://"+address+"/orders", "text/plain",
					strings.NewReader(fmt.Sprintf("%d-%d", who, n)))
				if err != nil {
					t.Errorf("an order: %v", err)
					return
				}

				_ = resp.Body.Close()
				if resp.StatusCode/100 != 2 {
					t.Errorf("order returned %s", resp.Status)
					return
				}

				acknowledged.Add(1)
			}
		})
	}

	for range *proxyKills {
		_ = clock.System().Sleep(t.Context(), time.Duration(500+rand.IntN(1500))*time.Millisecond)
		_ = proxy.Process.Kill()
		_ = proxy.Wait()
		proxy = start()
	}

	// An order that never arrived is rerun only once a success has verified the lookup.
	for n := 0; ; n++ {
		if status, _, _ := order(t, "http://"+address, fmt.Sprint("the-last-request-", n), ""); status == http.StatusCreated {
			break
		}
		_ = clock.System().Sleep(t.Context(), 50*time.Millisecond)
	}

	leave.Store(true)
	buyers.Wait()
	_ = proxy.Process.Kill()
	_ = proxy.Wait()
	times := map[string]int{}
	for _, o := range service.all() {
		times[o.Item]++
	}

	delete(times, "")
	for item, n := range times {
		if n != 1 {
			t.Errorf("order %s was made %d times", item, n)
		}
	}

	if got, want := int64(len(times)), acknowledged.Load(); got != want || want == 0 {
		t.Errorf("orders: got %d, want the %d that were acknowledged", got, want)
	}

	t.Logf("%d kills, %d orders, each made once", *proxyKills, acknowledged.Load())
}
