package app_test

import (
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/retryproof/retryproof/payments/app"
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
	const define = "list operation_definitions route.define list operation_definitions operation.define " // once per process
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
