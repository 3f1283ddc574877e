package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	retryclient "github.com/retryproof/retryproof/idempotency/client"
)

// merchants lists the demo's merchant IDs.
var merchants = []string{"m1", "m2"}

// order is one purchase to be paid.
type order struct {
	id       string
	caller   int
	merchant string
	amount   int64
}

// bought is an order whose payment was acknowledged.
type bought struct {
	order
	paymentID string
}

// buyerPool simulates buyers who pay for orders in sequence. Each retries with the same idempotency key
// until it receives a final response.
type buyerPool struct {
	options
	client   *http.Client
	failover *failover
	stopping atomic.Bool
	paying   errgroup.Group

	mu     sync.Mutex
	bought []bought
}

func newBuyerPool(o options) (*buyerPool, error) {
	near := &failover{
		RoundTripper: &http.Transport{MaxIdleConnsPerHost: o.buyers, ResponseHeaderTimeout: 10 * time.Second},
		servers:      o.servers,
	}

	transport, err := retryclient.NewTransport(retryclient.Config{
		Base:           near,
		MaxAttempts:    1_000_000,
		Backoff:        50 * time.Millisecond,
		MaxBackoff:     time.Second,
		AttemptTimeout: 10 * time.Second,
	})
	if err != nil {
		return nil, err
	}

	return &buyerPool{options: o, client: &http.Client{Transport: transport}, failover: near}, nil
}

func (c *buyerPool) acknowledged() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.bought)
}

// start runs the buyers until finish is called.
func (c *buyerPool) start(ctx context.Context) {
	for i := range c.buyers {
		c.paying.Go(func() error {
			orders := rand.New(rand.NewPCG(c.seed, uint64(i)+2))
			for n := 0; !c.stopping.Load() && ctx.Err() == nil; n++ {
				o := order{
					id:       fmt.Sprintf("%d-%d-%d", c.seed, i, n),
					caller:   i%2 + 1,
					merchant: merchants[orders.IntN(len(merchants))],
					amount:   orders.Int64N(9000) + 100,
				}

				b, err := c.pay(ctx, o)
				if err != nil {
					return err
				}

				c.record(b)
				_ = pause(ctx, time.Duration(orders.Int64N(2*int64(c.think)+1)))
			}

			return ctx.Err()
		})
	}
}

// finish stops the buyers and waits for their current payments to complete.
func (c *buyerPool) finish(timeout time.Duration) error {
	c.stopping.Store(true)
	done := make(chan error, 1)
	go func() { done <- c.paying.Wait() }()
	select {
	case err := <-done:
		return err
	case <-time.After(timeout):
		return fmt.Errorf("some buyers have no final response after %v", timeout)
	}
}

func (c *buyerPool) record(b bought) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.bought = append(c.bought, b)
}

// pay pays for one order, retrying until the response is final.
func (c *buyerPool) pay(ctx context.Context, o order) (bought, error) {
	body, err := json.Marshal(map[string]any{
		"order_id":       o.id,
		"amount":         o.amount,
		"currency":       "USD",
		"payment_method": "pm_1",
		"merchant_id":    o.merchant,
	})
	if err != nil {
		return bought{}, err
	}

	r, err := http.NewRequestWithContext(retryclient.WithIntent(ctx, "pay "+o.id),
		http.MethodPost, "http://"+c.servers[0]+"/payments", bytes.NewReader(body))
	if err != nil {
		return bought{}, err
	}

	r.Header.Set("Authorization", fmt.Sprintf("Bearer demo-u%d", o.caller))
	r.Header.Set("Content-Type", "application/json")
	resp, err := c.client.Do(r)
	if err != nil {
		return bought{}, fmt.Errorf("order %s: %w", o.id, err)
	}
	defer func() { _ = resp.Body.Close() }()

	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return bought{}, fmt.Errorf("order %s: %w", o.id, err)
	}

	var payment struct {
		ID, State string
		Amount    int64
	}

	if err := json.Unmarshal(text, &payment); err != nil || resp.StatusCode != http.StatusCreated ||
		payment.State != "SUCCEEDED" || payment.Amount != o.amount {
		return bought{}, fmt.Errorf("order %s of %d: %s: %s", o.id, o.amount, resp.Status, text)
	}

	return bought{o, payment.ID}, nil
}
