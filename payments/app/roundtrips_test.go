package app_test

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/store"
)

// callLog records database calls.
type callLog struct {
	mu    sync.Mutex
	calls []string
}

func (c *callLog) add(call string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls = append(c.calls, call)
}

// take returns and clears the recorded calls.
func (c *callLog) take() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer func() { c.calls = nil }()
	return strings.Join(c.calls, " ")
}

// counting returns a process whose database calls are recorded.
func (w *world) counting() (*app.App, *callLog) {
	calls := &callLog{}
	deps := w.deps
	deps.DB = faultyDB{DB: w.store, before: func(op string) error {
		calls.add(op)
		return nil
	}}
	return w.process(deps), calls
}

func TestPayment_TwoDatabaseCallsAndOnePerReplay(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	system, calls := w.counting()
	const define = "list manifests manifest.store " // once per process
	for i, want := range []string{define + opBegin + " " + opTransition, opBegin, opBegin, opBegin} {
		if got := sendTo(t, system, request{key: keyK1}); got.status != http.StatusCreated {
			t.Errorf("request %d: got %d %s, want 201", i, got.status, got.body)
		}
		if touched := calls.take(); touched != want {
			t.Errorf("request %d: got %q, want %q", i, touched, want)
		}
	}

	w.wantCharges(1)
}

func TestWebhook_ReadsFinishedPaymentOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	system, calls := w.counting()
	w.system = system
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	calls.take()

	wantWebhook(t, w.post(w.webhooks()[0]), "late")
	if got, want := calls.take(), "read operations "+opTransition; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// BenchmarkPayment measures one payment from its request to its notification, in memory.
func BenchmarkPayment(b *testing.B) {
	w := newWorld(b)
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		key := strconv.Itoa(i)
		body := strings.Replace(order(3000), "42", key, 1)
		want(b, w.send(request{key: key, body: body}), http.StatusCreated, "")
		w.deliver()
	}
}

// writeCounter counts the rows that committed updates insert, change or delete, by table.
type writeCounter struct {
	store.DB
	rows map[string]int
}

func (c writeCounter) Update(ctx context.Context, op store.Op) error {
	var written []string
	decide := op.Decide
	op.Decide = func(tx *store.Tx) error {
		err := decide(tx)
		written = nil
		tx.EachRow(func(key store.Key, _, _ store.Row, _, changed bool) {
			if changed {
				written = append(written, key.Table.Name)
			}
		})
		return err
	}

	err := c.DB.Update(ctx, op)
	for i := 0; i < len(written) && err == nil; i++ {
		c.rows[written[i]]++
	}
	return err
}

// The rows that a merchant's payments share, such as its balance, are written once per batch.
func TestPayment_WritesAtMost18Rows(t *testing.T) {
	t.Parallel()
	const payments, batch = 100, 10
	rows := map[string]int{}
	w := newWorld(t, func(w *world) { w.deps.DB = writeCounter{w.store, rows} })

	for i := range batch + payments {
		if i == batch { // after what a process writes once
			clear(rows)
		}
		key := fmt.Sprint("k", i)
		want(t, w.send(request{key: key, body: strings.Replace(order(3000), "42", key, 1)}), http.StatusCreated, "")
		if i%batch == batch-1 {
			w.postWebhooks()
			w.deliver()
			w.clock.Advance(2 * time.Second)
			w.runTask("totals")
			w.runTask("hops")
		}
	}

	total := payments // Run also writes each notification to lease it
	for _, n := range rows {
		total += n
	}
	if t.Logf("%.2f rows per payment: %v", float64(total)/payments, rows); total > 18*payments {
		t.Errorf("got %d writes for %d payments, want at most 18 each", total, payments)
	}
}
