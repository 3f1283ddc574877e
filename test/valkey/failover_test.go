//go:build integration

package valkey_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/idempotency"
	retryclient "github.com/retryproof/retryproof/idempotency/client"
	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/httpapi"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/payments/repair"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
	"github.com/retryproof/retryproof/store/valkey"
)

// shop is the payment service with its key store on Valkey.
type shop struct {
	*testing.T
	core *pspemulator.Core
	push *pushemulator.Emulator
	db   store.DB
	url  string
	// completed receives each paid order.
	completed chan int
	paid      sync.Map // order number -> payment ID
	stopped   atomic.Bool
}

func newShop(t *testing.T, keys *valkey.DB) *shop {
	t.Helper()
	s := &shop{T: t, db: memory.New(), completed: make(chan int)}
	var err error
	if s.core, err = pspemulator.New(t.Context(), pspemulator.Config{}); err != nil {
		t.Fatal(err)
	}
	if s.push, err = pushemulator.New(t.Context(), pushemulator.Config{}); err != nil {
		t.Fatal(err)
	}
	queue, err := queuememory.New(clock.System(), queuememory.Config{})
	if err != nil {
		t.Fatal(err)
	}

	system, err := app.New(payments.Deps{
		DB:       s.db,
		KeyStore: keys,
		Queue:    queue,
		PSP:      s.core.Client(),
		Push:     s.push,
		Logger:   slog.New(slog.DiscardHandler),
	}, app.Config{API: httpapi.Config{
		Authenticate: func(token string) (string, bool) { return token, true },
	}})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(system.Handler())
	t.Cleanup(server.Close)
	s.url = server.URL

	var running sync.WaitGroup
	running.Go(func() { _ = system.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return s
}

// device returns a client that retries until it gets a final response.
func device(t *testing.T) *http.Client {
	t.Helper()
	transport, err := retryclient.NewTransport(retryclient.Config{
		MaxAttempts: 1000,
		Backoff:     10 * time.Millisecond,
		MaxBackoff:  100 * time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	return &http.Client{Transport: transport}
}

// pay pays an order and checks that every request for it returns the same payment.
func (s *shop) pay(from *http.Client, order int) {
	body := fmt.Sprintf(`{"order_id":"%d","amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}`, order)
	r, _ := http.NewRequestWithContext(s.Context(), http.MethodPost, s.url+"/payments", strings.NewReader(body))
	r.Header.Set("Authorization", "Bearer u1")
	r.Header.Set(idempotency.HeaderKey, fmt.Sprint("order-", order))
	response, err := from.Do(r)
	if s.Context().Err() != nil {
		return // the test has failed
	}
	if err != nil {
		s.Errorf("order %d: %v", order, err)
		return
	}
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	var payment struct{ ID, State string }
	if err != nil || json.Unmarshal(text, &payment) != nil || response.StatusCode != http.StatusCreated || payment.State != "SUCCEEDED" {
		s.Errorf("order %d: got %s %s, %v, want it paid", order, response.Status, text, err)
		return
	}
	if first, duplicate := s.paid.LoadOrStore(order, payment.ID); duplicate && first != payment.ID {
		s.Errorf("order %d: got payment %s, want %s", order, payment.ID, first)
	}
}

// open starts buyers that submit each order from two devices concurrently. stop ends them and
// returns the number of orders.
func (s *shop) open(buyers int) (stop func() int) {
	var all sync.WaitGroup
	var last atomic.Int64
	for range buyers {
		devices := []*http.Client{device(s.T), device(s.T)}
		all.Go(func() {
			for !s.stopped.Load() && s.Context().Err() == nil {
				order := int(last.Add(1))
				var requests sync.WaitGroup
				for _, d := range devices {
					requests.Go(func() { s.pay(d, order) })
				}
				requests.Wait()
				select {
				case s.completed <- order:
				case <-s.Context().Done():
				}
			}
		})
	}
	return func() int {
		s.stopped.Store(true)
		go func() { all.Wait(); close(s.completed) }()
		for range s.completed {
		}
		return int(last.Load())
	}
}

// wait waits until n more orders are paid.
func (s *shop) wait(n int) {
	s.Helper()
	for range n {
		select {
		case <-s.completed:
		case <-time.After(20 * time.Second):
			s.Fatal("no order was paid for 20 s")
		}
	}
}

// The server is flushed, runs out of memory, is killed, and is replaced by a lagging replica.
func TestPayments_ExactDespiteKeyStoreFailures(t *testing.T) {
	t.Parallel()
	primary := newServer(t)
	at := newAddress(t, primary)
	s := newShop(t, open(t, valkey.Config{URL: "valkey://" + at.Addr().String(), Timeout: 300 * time.Millisecond}))
	stop := s.open(60)
	const some = 40
	s.wait(some)
	for range 5 {
		primary.do(t, "FLUSHALL")
		s.wait(some / 5)
	}

	primary.do(t, "CONFIG", "SET", "maxmemory", "1")
	for !strings.Contains(primary.Info(t.Context(), "errorstats").Val(), "errorstat_OOM") {
		s.wait(1)
	}
	s.wait(some)
	primary.do(t, "CONFIG", "SET", "maxmemory", "0")
	s.wait(some)

	host, port, _ := strings.Cut(primary.Options().Addr, ":")
	replica := newServer(t, "--replicaof", host+" "+port)
	replica.until(t, func() bool {
		return strings.Contains(replica.Info(t.Context(), "replication").Val(), "master_link_status:up")
	})
	s.wait(some)
	replica.do(t, "REPLICAOF", "NO", "ONE")
	s.wait(some) // These writes are not replicated.
	primary.kill()
	s.wait(some / 5)
	replicated := replica.DBSize(t.Context()).Val()
	at.move(replica)
	s.wait(some)

	// The circuit breaker may stay open for a while, especially on a busy machine.
	for deadline := time.Now().Add(time.Minute); replica.DBSize(t.Context()).Val() <= replicated; s.wait(1) {
		if time.Now().After(deadline) {
			t.Error("the promoted replica received no writes")
			break
		}
	}

	orders := stop()
	s.settled(orders)
	again := device(t)
	for order := 1; order <= orders; order++ { // Replayed from Valkey or, if lost, from the database.
		s.pay(again, order)
	}
	s.settled(orders)
	t.Logf("%d orders, each sent three times and charged once", orders)
}

// settled waits until each order has exactly one charge, credit and notification.
func (s *shop) settled(orders int) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), 20*time.Second)
	defer cancel()
	for {
		a, err := repair.Audit(s.Context(), s.db)
		if err != nil {
			s.Fatal(err)
		}
		got := []int64{int64(len(s.core.Charges())), a.ByState[retrytype.StateSucceeded], a.Credits, s.push.Totals().Shown}
		want := []int64{int64(orders), int64(orders), int64(orders), int64(orders)}
		if fmt.Sprint(got) == fmt.Sprint(want) && len(a.ByState) == 1 {
			return
		}
		if err := clock.System().Sleep(ctx, 20*time.Millisecond); err != nil {
			s.Fatalf("charges, payments, credits, notifications: got %v, want %v; states %v", got, want, a.ByState)
		}
	}
}
