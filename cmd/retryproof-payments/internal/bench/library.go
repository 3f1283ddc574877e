package bench

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// amount is the amount of every benchmark payment, in cents.
const amount = 3000

func merchantID(client int) string { return "m" + strconv.Itoa(client) }

type (
	order struct {
		ID       string
		Merchant string
	}
	receipt struct{ OrderID string }

	libraryClient = retryproof.Client[*store.Tx]
	chargeRunner  = retryproof.Runner[*store.Tx, order, string, receipt]
)

func newClient(db store.DB, q queue.Queue) (*libraryClient, error) {
	return retryproof.New(store.Portable(db), retryproof.Config{Service: "bench", Queue: q})
}

func (r *rig) order(client, n int) (retryproof.Scope, order) {
	key := r.key(client, n)
	scope := retryproof.Scope{Endpoint: "orders", Caller: "u1", Key: retryproof.Key(key)}
	return scope, order{ID: key, Merchant: merchantID(client)}
}

func transfer(tx *store.Tx, ref, from, to string) error {
	postings := []ledger.Posting{
		{Account: from, Currency: "USD", Amount: -amount, Ref: ref},
		{Account: to, Currency: "USD", Amount: amount, Ref: ref},
	}
	return ledger.Post(tx, postings, time.Now())
}

// recordOrder makes the same writes as a real payment: two ledger postings and one outbox event.
func recordOrder(ctx context.Context, c *libraryClient, tx *store.Tx, o order) (receipt, error) {
	if err := transfer(tx, o.ID, "psp:clearing", "payments:transit"); err != nil {
		return receipt{}, err
	}

	event := retryproof.Event{ID: o.ID, Type: "order.paid", Group: o.Merchant, Body: []byte("{}")}
	return receipt{o.ID}, c.Publish(ctx, tx, event)
}

// once measures retryproof.Once: one transaction per call.
func (r *rig) once() (operation, error) {
	c, err := newClient(r.db, nil)

	return one(func(ctx context.Context, client, n int) error {
		scope, o := r.order(client, n)
		_, err := retryproof.Once(ctx, c, scope, o, func(ctx context.Context, tx *store.Tx) (receipt, error) {
			return recordOrder(ctx, c, tx, o)
		})
		return err
	}), err
}

// operations returns the benchmark of retryproof.Runner.Do, which commits one transaction before an
// external call and one after it. If duplicates is true, every fifth call repeats the previous
// request through a second retryproof.Client, as a retry to another server would.
func (r *rig) operations(duplicates bool) (operation, error) {
	first, err := defineCharge(r.db)
	if err != nil {
		return nil, err
	}
	second, err := defineCharge(r.second)

	return one(func(ctx context.Context, client, n int) error {
		runner := first
		if duplicates && n%5 == 4 {
			runner, n = second, n-1
		}

		scope, o := r.order(client, n)
		_, err := runner.Do(ctx, scope, o)
		return err
	}), err
}

func defineCharge(db store.DB) (*chargeRunner, error) {
	c, err := newClient(db, nil)
	if err != nil {
		return nil, err
	}

	return retryproof.Define(c, "charge", retryproof.Operation[*store.Tx, order, string, receipt]{
		Call: func(_ context.Context, key string, _ order) (string, error) { return key, nil },
		Commit: func(ctx context.Context, tx *store.Tx, o order, _ string) (receipt, error) {
			return recordOrder(ctx, c, tx, o)
		},
	})
}

// subscriber measures Client.Subscribe on an endless supply of distinct messages.
func (r *rig) subscriber(handle func(context.Context, *store.Tx, retryproof.Message) error) (operation, error) {
	q := &syntheticQueue{prefix: r.runID, groups: r.clients}
	c, err := newClient(r.db, q)
	if err != nil {
		return nil, err
	}

	// The consumer retries or dead-letters a failed message, which must not count as throughput.
	var failure atomic.Pointer[error]
	recordFailure := func(ctx context.Context, _ retryproof.Message, next func(context.Context) error) error {
		err := next(ctx)
		if err != nil {
			failure.Store(&err)
		}
		return err
	}
	if err := c.Subscribe("bench", handle, retryproof.WithMiddleware(recordFailure)); err != nil {
		return nil, err
	}

	for _, task := range c.Tasks() {
		if strings.HasPrefix(task.Name, "consume:") {
			return func(ctx context.Context, _, _ int) (int, error) {
				if err := failure.Load(); err != nil {
					return 0, *err
				}
				return task.RunOnce(ctx)
			}, nil
		}
	}

	return nil, errors.New("bench: internal error: cannot benchmark message handling, because Client.Subscribe " +
		`registered no background task whose name starts with "consume:"`)
}

// creditMerchant is the inbox benchmark's message handler. It makes the same writes as the payment
// service's subscriber: two ledger postings and a pending notification.
func creditMerchant(_ context.Context, tx *store.Tx, m retryproof.Message) error {
	now := time.Now()
	notify.Add(tx, now, notify.Record{
		Key:       notify.Key{EventID: m.ID, Channel: "push"},
		ReplaceID: m.ID,
		To:        "u1",
		Title:     "t",
		Body:      "b",
		State:     notify.Pending,
		CreatedAt: now,
	})

	return transfer(tx, m.ID, "payments:transit", payments.MerchantAccount(m.Group))
}

func ignoreMessage(context.Context, *store.Tx, retryproof.Message) error { return nil }

// syntheticQueue is a fake queue that keeps the cost of a real broker out of a benchmark. It
// discards sent messages and generates a new one for every Receive.
type syntheticQueue struct {
	prefix   string
	groups   int
	received atomic.Int64
}

func (q *syntheticQueue) Receive(context.Context, string, int, time.Duration) ([]queue.Delivery, error) {
	n := int(q.received.Add(1))
	m := queue.Message{ID: q.prefix + "-" + strconv.Itoa(n), Group: merchantID(n % q.groups)}
	return []queue.Delivery{{Message: m, Receipt: m.ID, Attempt: 1, SentAt: time.Now()}}, nil
}

func (*syntheticQueue) Features() queue.Features                                  { return queue.Features{} }
func (*syntheticQueue) Subscribe(context.Context, string) error                   { return nil }
func (*syntheticQueue) Lag(context.Context, string) (int64, error)                { return 0, nil }
func (*syntheticQueue) Send(context.Context, ...queue.Message) error              { return nil }
func (*syntheticQueue) Ack(context.Context, ...queue.Delivery) (bool, error)      { return true, nil }
func (*syntheticQueue) Nack(context.Context, queue.Delivery, time.Duration) error { return nil }
func (*syntheticQueue) Extend(context.Context, ...queue.Delivery) (bool, error)   { return true, nil }
