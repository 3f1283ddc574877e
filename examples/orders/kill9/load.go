package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/retryproof/retryproof/examples/orders/repository"
)

const (
	password   = "kill9"
	retryDelay = 20 * time.Millisecond
)

// load places orders for the account ann and tops up the account bob.
type load struct {
	group errgroup.Group
	stop  atomic.Bool

	requests atomic.Int64
	orders   atomic.Int64 // confirmed to a client
	cents    atomic.Int64 // the total of those orders
	orderIDs sync.Map
}

func startLoad(ctx context.Context) *load {
	l := &load{}
	for client := range *clients {
		l.group.Go(func() (err error) {
			for n := 0; err == nil && !l.stop.Load(); n++ {
				err = l.order(ctx, fmt.Sprintf("order-%d-%d", client, n))
			}
			return err
		})
	}

	// Top-ups are never retried, so only background recovery can finish an interrupted one.
	l.group.Go(func() error {
		for n := 0; !l.stop.Load(); n++ {
			_, _, _ = l.post(ctx, "/top-ups", "bob", fmt.Sprint("top-up-", n), `{"amount":100}`)
			time.Sleep(retryDelay)
		}
		return nil
	})
	return l
}

// finish waits for the orders in flight and returns the first incorrect response.
func (l *load) finish() error {
	l.stop.Store(true)
	return l.group.Wait()
}

// order places one order, sometimes with a concurrent or a later duplicate.
func (l *load) order(ctx context.Context, key string) error {
	amount := 1 + rand.Int64N(1000)

	var duplicate repository.Order
	var concurrent errgroup.Group
	sendDuplicate := func() (err error) {
		duplicate, err = l.place(ctx, key, amount)
		return err
	}

	variant := rand.N(5)
	if variant == 0 {
		concurrent.Go(sendDuplicate)
	}
	order, err := l.place(ctx, key, amount)
	if variant == 1 {
		concurrent.Go(sendDuplicate)
	}
	if err := errors.Join(err, concurrent.Wait()); err != nil {
		return fmt.Errorf("%s: %w", key, err)
	}

	_, reusedID := l.orderIDs.LoadOrStore(order.ID, nil)
	if reusedID || order.Item != key || order.Amount != amount || variant <= 1 && duplicate != order {
		return fmt.Errorf("%s: incorrect response %+v (duplicate: %+v)", key, order, duplicate)
	}
	l.orders.Add(1)
	l.cents.Add(amount)
	return nil
}

// place retries with the same key until the response is final.
func (l *load) place(ctx context.Context, key string, amount int64) (order repository.Order, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()

	for ctx.Err() == nil {
		status, body, err := l.post(ctx, "/orders", "ann", key, fmt.Sprintf(`{"item":%q,"amount":%d}`, key, amount))
		switch {
		case err != nil, status == http.StatusConflict, status >= http.StatusInternalServerError:
			time.Sleep(retryDelay)
		case status == http.StatusCreated:
			err = json.Unmarshal(body, &order)
			return order, err
		default:
			return order, fmt.Errorf("status %d: %s", status, body)
		}
	}
	return order, ctx.Err()
}

func (l *load) post(ctx context.Context, path, account, key, body string) (int, []byte, error) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()

	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+*listen+path, strings.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	request.SetBasicAuth(account, password)
	request.Header.Set("Idempotency-Key", key)

	l.requests.Add(1)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer func() { _ = response.Body.Close() }()

	text, err := io.ReadAll(response.Body)
	return response.StatusCode, text, err
}
