package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
)

var shopLoad = flag.Duration("shop-load", 5*time.Second, "traffic before and after each backup of the shop's database")

// The buyers keep trying further cards on their earlier orders, so an order that reads as unpaid is paid twice.
func TestShop_EveryOrderSurvivesLostCommits(t *testing.T) {
	t.Parallel()
	testservice.Interop(t)
	primary, standby := testservice.PostgresPair(t)
	owner := testservice.AsRole(t, primary, testservice.OwnerRole)
	w := newShopWorld(t, []string{"--store", bothHosts(owner, standby), "--max-declines", "0"})
	w.await(w.api+"/readyz", "", `{"status":"ready"}`)
	b := &buyers{shopWorld: w, orders: map[string]string{}}
	stop := b.start()
	defer stop()

	for _, stopped := range []bool{true, false} {
		dump := filepath.Join(t.TempDir(), "dump")
		b.awaitTraffic()
		w.postgres("pg_dump", primary, "--format", "custom", "--schema", "retryproof", "--file", dump)
		paid := b.awaitTraffic()

		if stopped {
			kill9(w.serve)
		}
		w.postgres("pg_restore", primary, "--clean", dump)
		if stopped {
			w.startServe()
		}
		w.awaitVisible(paid, fmt.Sprint("a restore with serve stopped: ", stopped))
	}

	b.awaitTraffic()
	w.postgres("psql", standby, "-c", "ALTER SYSTEM SET primary_conninfo = ''", "-c", "SELECT pg_reload_conf()")
	paid := b.awaitTraffic()
	pid, _, _ := strings.Cut(w.postgres("psql", primary, "-Atc", "SELECT pg_read_file('postmaster.pid')"), "\n")
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", "kill -QUIT "+pid).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	w.postgres("psql", standby, "-c", "SELECT pg_promote()")
	w.awaitVisible(paid, "the failover")

	b.awaitTraffic()
	stop()
	w.eventually("the books to agree", b.booksAgree)
	t.Logf("%d orders, %d charges", b.started.Load(), len(w.core.Charges()))
}

func TestRegions_FormerPrimaryStopsTakingPayments(t *testing.T) {
	t.Parallel()
	primary, _ := testservice.PostgresPair(t)
	primary = testservice.AsRole(t, primary, testservice.OwnerRole)
	i, w := &installation{t: t}, &shopWorld{t: t}
	i.want(cli.ExitOK, "applied", "migrate", "up", "--store", primary)

	own, listen := clitest.FreeAddress(t), clitest.FreeAddress(t)
	i.want(cli.ExitOK, "", "regions", "--store", primary, "add", "R1", "http://"+own)
	r1 := startServe(t, t.TempDir(), "--region", "R1", "--listen", own, "--store", primary)
	r1.eventually("/readyz", `"ready"`)
	i.want(cli.ExitOK, "", "regions", "--store", primary, "add", "R2", "http://"+listen)

	// R2 stands for a Region that has followed a promotion which R1 cannot see.
	description := strings.NewReplacer(`"R1"`, `"R2"`, "/1#", "/2#").Replace(r1.get("/region").body)
	r2 := &http.Server{Addr: listen, ReadHeaderTimeout: time.Minute}
	r2.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, description) })
	go func() { _ = r2.ListenAndServe() }()
	t.Cleanup(func() { _ = r2.Close() })

	r1.eventually("/metrics", "retryproof_region_disagreements 1") // a slow probe causes a 503 too
	w.eventually("R1 to stop", func() (string, bool) {
		got := r1.get("/readyz")
		return got.body, got.status == http.StatusServiceUnavailable
	})
	_ = r2.Close()
	if got := r1.pay("tap", 3000); got.status != http.StatusServiceUnavailable {
		t.Errorf("got %+v, want 503", got)
	}
}

func bothHosts(primary, standby string) string {
	a, _ := url.Parse(primary)
	b, _ := url.Parse(standby)
	return strings.Replace(primary, a.Host, a.Host+","+b.Host, 1)
}

// postgres runs a client program until it succeeds, because a restore can lose a deadlock with serve.
func (w *shopWorld) postgres(program, database string, args ...string) (output string) {
	w.t.Helper()
	args = append([]string{"--dbname", database}, args...)
	w.eventually(program, func() (string, bool) {
		out, err := exec.CommandContext(w.t.Context(), testservice.Tool(w.t, program), args...).CombinedOutput()
		output = string(out)
		return output, err == nil
	})
	return output
}

// awaitVisible waits for a lost payment, which must never be reported as not found.
func (w *shopWorld) awaitVisible(payment, after string) {
	w.t.Helper()
	began := time.Now()
	w.eventually(payment, func() (string, bool) {
		status, got := w.try(w.api+"/payments/"+payment, "")
		if status != 0 && status != http.StatusOK && status != http.StatusServiceUnavailable {
			w.t.Fatalf("after %s: got %d %v", after, status, got)
		}
		return fmt.Sprint(got), got["state"] == "SUCCEEDED"
	})
	w.t.Logf("a lost payment was visible %.0fs after %s", time.Since(began).Seconds(), after)
}

// try sends a request as the shop, a POST if it has a body. The status is 0 if there was no response.
func (w *shopWorld) try(url, body string) (status int, result map[string]any) {
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}
	r, _ := http.NewRequestWithContext(w.t.Context(), method, url, strings.NewReader(body))
	r.Header.Set("Authorization", "Bearer "+shopToken)

	response, err := (&http.Client{Timeout: 3 * time.Minute}).Do(r)
	if err != nil {
		return 0, nil
	}
	defer func() { _ = response.Body.Close() }()
	_ = json.NewDecoder(response.Body).Decode(&result)
	return response.StatusCode, result
}

// buyers is the shop's traffic.
type buyers struct {
	*shopWorld
	started, attempts atomic.Int64

	mu     sync.Mutex
	orders map[string]string // by payment ID
	paid   []string          // payment IDs
}

func (b *buyers) start() (stop func()) {
	ctx, cancel := context.WithCancel(b.t.Context())
	var running sync.WaitGroup
	for range 4 {
		running.Go(func() {
			for clock.System().Sleep(ctx, 400*time.Millisecond) == nil {
				b.buy(b.started.Add(1))
			}
		})
	}
	return func() {
		cancel()
		running.Wait()
	}
}

// awaitTraffic returns a payment that has succeeded in the meantime.
func (b *buyers) awaitTraffic() (payment string) {
	_ = clock.System().Sleep(b.t.Context(), *shopLoad)
	before := -1
	b.eventually("traffic", func() (string, bool) {
		b.mu.Lock()
		defer b.mu.Unlock()
		if before < 0 {
			before = len(b.paid)
		}
		if len(b.paid) > before {
			payment = b.paid[len(b.paid)-1]
		}
		return "no payment", payment != ""
	})
	return payment
}

func (b *buyers) pay(order int64, card string) map[string]any {
	const form = `{"order":"%d","item":"tea","buyer":"b%[1]d","confirmation_token":"ctoken_%d_%s"}`
	_, payment := b.try(b.shop+"/checkout", fmt.Sprintf(form, order, b.attempts.Add(1), card))

	b.mu.Lock()
	defer b.mu.Unlock()
	if id, ok := payment["id"].(string); ok {
		if b.orders[id] = fmt.Sprint(order); payment["state"] == "SUCCEEDED" {
			b.paid = append(b.paid, id)
		}
	}
	return payment
}

// buy places an order. The processor's errors are ignored, because a cancellation may have come first.
func (b *buyers) buy(order int64) {
	ctx := b.t.Context()
	switch order % 5 {
	case 0:
		b.pay(order, "pm_card_chargeDeclined")
	case 1, 2: // a challenge that is abandoned, or passed while the shop cancels it
		payment := b.pay(order, "pm_card_authenticationRequired")
		var cardholder sync.WaitGroup
		if secret, ok := payment["client_secret"].(string); ok && order%5 == 2 {
			cardholder.Go(func() {
				_ = clock.System().Sleep(ctx, time.Duration(order%4)*5*time.Millisecond)
				_ = b.core.CompleteChallenge(ctx, secret, true)
			})
		}
		b.try(fmt.Sprint(b.api, "/payments/", payment["id"], "/cancel"), " ")
		cardholder.Wait()
	case 3:
		if payment := b.pay(order, "pm_card_visa"); payment["state"] == "SUCCEEDED" {
			dispute, err := b.core.OpenDispute(ctx, fmt.Sprint(payment["id"]), 3000)
			if err == nil {
				err = b.core.MoveDisputedFunds(ctx, dispute, 1000)
			}
			if err != nil {
				b.t.Error(err)
			}
		}
	}
	b.pay(order, "pm_card_mastercard")
	b.pay(max(1, order-8), "pm_card_visa")
}

// booksAgree compares each order at the processor and at the shop, and the three balances.
func (b *buyers) booksAgree() (string, bool) {
	charged, balance := map[string]int{}, int64(0)
	for _, charge := range b.core.Charges() {
		_, id, _ := retrytype.CutInstallation(charge.Reference)
		order, known := b.orders[id]
		if !known { // the shop gave up before it had a response
			status, payment := b.try(b.api+"/payments/"+id, "")
			if status != http.StatusOK {
				return fmt.Sprint(id, ": ", status), false
			}
			order = fmt.Sprint(payment["order_id"])
		}
		if charged[order]++; charged[order] > 1 || charge.Amount != 3000 || charge.Refunded != 0 {
			b.t.Fatalf("order %s: charge number %d is %+v", order, charged[order], charge)
		}
		balance += charge.Amount - charge.Disputed
	}

	var shop struct {
		Shipments map[string]int
		Balance   int64
	}
	_, books := callJSON(b.t, http.MethodGet, b.shop+"/books", "", "")
	_ = json.Unmarshal([]byte(books), &shop)
	_, ledger := b.try(b.api+"/merchants/tea/balance", "")

	got := fmt.Sprintf("processor %d %v, shop %s, ledger %v", balance, charged, books, ledger)
	return got, maps.Equal(shop.Shipments, charged) && shop.Balance == balance && ledger["balance"] == float64(balance)
}
