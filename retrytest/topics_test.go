package retrytest_test

import (
	"context"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// forwardPayments reads the topic "payments", and publishes to "billing" unless before fails.
func forwardPayments(t *testing.T, client *retryproof.Client[store.DB], before func() error) {
	t.Helper()
	payments, err := client.Topic("payments", nil)
	must(t, err)
	billing, err := client.Topic("billing", nil)
	must(t, err)

	must(t, payments.Subscribe("credit", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
		if err := before(); err != nil {
			return err
		}
		return billing.Publish(ctx, tx, retryproof.Event{Type: "credited", Body: m.Body})
	}))
}

func TestEnv_KeepsTopicsApart(t *testing.T) {
	t.Parallel()
	env := retrytest.New(t, memory.New())
	failure := errDown
	forwardPayments(t, env.Client, func() error { return failure })

	env.Send("payments", queue.Message{Body: []byte("ann")})
	env.Drain()
	wantList(t, bodies(env.Published()))

	failure = nil
	env.Advance(time.Minute)
	wantList(t, bodies(env.Published()), "ann")
	wantList(t, bodies(env.PublishedTo("billing")), "ann")
	wantList(t, bodies(env.PublishedTo("payments")))
	wantList(t, bodies(env.PublishedTo("")))
}

func TestRun_CoversNamedTopics(t *testing.T) {
	t.Parallel()
	var outsideTx atomic.Int64
	c := testCase{
		Start: func(p *process) (http.Handler, error) {
			forwardPayments(t, p.Client, func() error { outsideTx.Add(1); return nil })
			return nil, nil
		},
		Topic:     "payments",
		Message:   func(string) queue.Message { return queue.Message{} },
		Count:     func() retrytest.Counts { return nil },
		Want:      retrytest.Counts{"event:credited": 1},
		MaxFaults: 1,
	}
	if got := run(t, c); got != "" {
		t.Errorf("a safe handler has failed:\n%s", got)
	}

	c.Count = func() retrytest.Counts { return retrytest.Counts{"writes": outsideTx.Load()} }
	if got := run(t, c); !strings.Contains(got, "<--") {
		t.Errorf("want a fault that repeats the write outside the transaction, got:\n%s", got)
	}

	c.Topic = "refunds"
	if got := run(t, c); !strings.Contains(got, "Case.Topic") {
		t.Errorf("want an error that names Case.Topic, got:\n%s", got)
	}
}
