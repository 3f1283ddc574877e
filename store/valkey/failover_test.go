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
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/worker"
	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/payments"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store/memory"
	"github.com/retryproof/retryproof/store/valkey"
)

// shop is the payments system with its keys and its window on a server that is not to be trusted.
type shop struct {
	*testing.T
	core   *pspemulator.Core
	phones *pushemulator.Emulator
	stores payments.Stores
	url    string
	// answered gets each order that was paid.
	answered chan int
	paid     sync.Map // the payment's id by order
	leave    atomic.Bool
}

func newShop(t *testing.T, keys *valkey.DB) *shop {
	t.Helper()
	db := memory.New()
	s := &shop{T: t, stores: payments.In(db), answered: make(chan int)}
	s.stores.Effects = effect.Split(effect.In(keys), payments.Charges(db))
	s.stores.Refunds = effect.Split(effect.In(keys), payments.RefundRecords(db))
	var err error
	if s.core, err = pspemulator.New(t.Context(), pspemulator.Config{}); err != nil {
		t.Fatal(err)
	}
	if s.phones, err = pushemulator.New(t.Context(), pushemulator.Config{}); err != nil {
		t.Fatal(err)
	}
	queue, err := queuememory.New(clock.System(), queuememory.Config{})
	if err != nil {
		t.Fatal(err)
	}
	quiet := slog.New(slog.DiscardHandler)
	system, err := payments.New(payments.Deps{Store: s.stores, Queue: queue, PSP: pspemulator.Direct{Core: s.core}, Push: s.phones, Window: keys, Log: quiet,
		Authenticate: func(token string) (string, bool) { return token, true }}, payments.Config{})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(system.Handler())
	t.Cleanup(server.Close)
	s.url = server.URL
	loops, stop := context.WithCancel(t.Context())
	var ended sync.WaitGroup
	ended.Go(func() { worker.Run(loops, worker.Config{Log: quiet}, system.Loops()...) })
	t.Cleanup(func() { stop(); ended.Wait() })
	return s
}

// device sends until it has a definite answer.
func device(t *testing.T) *http.Client {
	t.Helper()
	transport, err := retryclient.NewTransport(retryclient.Config{MaxTries: 1000, Backoff: 10 * time.Millisecond, MaxBackoff: 100 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	return &http.Client{Transport: transport}
}

// pay pays an order under its own key, and wants the same payment as anybody before.
func (s *shop) pay(from *http.Client, order int) {
	body := fmt.Sprintf(`{"order_id":"%d","amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}`, order)
	r, _ := http.NewRequestWithContext(s.Context(), http.MethodPost, s.url+"/payments", strings.NewReader(body))
	r.Header.Set("Authorization", "Bearer u1")
	r.Header.Set(idempotency.HeaderKey, fmt.Sprint("order-", order))
	answer, err := from.Do(r)
	if s.Context().Err() != nil {
		return // the test has failed
	}
	if err != nil {
		s.Errorf("order %d: %v", order, err)
		return
	}
	defer func() { _ = answer.Body.Close() }()
	text, err := io.ReadAll(answer.Body)
	var payment struct{ ID, State string }
	if err != nil || json.Unmarshal(text, &payment) != nil || answer.StatusCode != http.StatusCreated || payment.State != "SUCCEEDED" {
		s.Errorf("order %d: got %s %s, %v, want it paid", order, answer.Status, text, err)
		return
	}
	if first, repeat := s.paid.LoadOrStore(order, payment.ID); repeat && first != payment.ID {
		s.Errorf("order %d: got payment %s, want %s", order, payment.ID, first)
	}
}

// open lets buyers pay one order after another, each tapped on two devices at once, until
// stop, which says how many orders there were.
func (s *shop) open(buyers int) (stop func() int) {
	var all sync.WaitGroup
	var last atomic.Int64
	for range buyers {
		devices := []*http.Client{device(s.T), device(s.T)}
		all.Go(func() {
			for !s.leave.Load() && s.Context().Err() == nil {
				order := int(last.Add(1))
				var taps sync.WaitGroup
				for _, d := range devices {
					taps.Go(func() { s.pay(d, order) })
				}
				taps.Wait()
				select {
				case s.answered <- order:
				case <-s.Context().Done():
				}
			}
		})
	}
	return func() int {
		s.leave.Store(true)
		go func() { all.Wait(); close(s.answered) }()
		for range s.answered {
		}
		return int(last.Load())
	}
}

// wait waits until n more orders are paid.
func (s *shop) wait(n int) {
	s.Helper()
	for range n {
		select {
		case <-s.answered:
		case <-time.After(20 * time.Second):
			s.Fatal("no order was paid for 20 s")
		}
	}
}

// TestNoPaymentIsLostOrDoubledWhateverBecomesOfTheServer empties the server, fills it, lets it hang, and
// replaces it by a replica that has not heard of the last writes.
func TestNoPaymentIsLostOrDoubledWhateverBecomesOfTheServer(t *testing.T) {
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
	s.wait(some) // the replica does not hear of these
	primary.kill()
	s.wait(some / 5)
	at.move(replica)
	s.wait(some)
	if kept := replica.DBSize(t.Context()).Val(); kept == 0 {
		t.Error("nobody uses the promoted replica")
	}

	orders := stop()
	s.settled(orders)
	again := device(t)
	for order := 1; order <= orders; order++ { // from the answers that are left, and from the guards
		s.pay(again, order)
	}
	s.settled(orders)
	t.Logf("%d orders, each tapped twice at once and once later: one charge each", orders)
}

// settled waits until every order has its one charge, credit and notification.
func (s *shop) settled(orders int) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), 20*time.Second)
	defer cancel()
	for {
		a, err := s.stores.Ledger.Audit(s.Context())
		if err != nil {
			s.Fatal(err)
		}
		got := []int64{int64(len(s.core.Charges())), a.ByState[effect.Succeeded], a.Credits, s.phones.Totals().Shown}
		want := []int64{int64(orders), int64(orders), int64(orders), int64(orders)}
		if fmt.Sprint(got) == fmt.Sprint(want) && len(a.ByState) == 1 {
			return
		}
		if err := clock.System().Sleep(ctx, 20*time.Millisecond); err != nil {
			s.Fatalf("charges, payments, credits, notifications: got %v, want %v; states %v", got, want, a.ByState)
		}
	}
}
