package admin_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store"
)

func handleNothing(context.Context, store.DB, retryproof.Message) error { return nil }

// An alert compares a subscription's lag with its observations, so both must use the same name.
func TestStatus_LagOfASubscriptionHasOneName(t *testing.T) {
	t.Parallel()
	web := apptest.NewApp(t)
	worker := web.Replica()
	worker.Must(worker.Subscribe("billing", handleNothing, retryproof.SubscriptionConfig{RenamedFrom: "invoices"}))
	worker.Drain()
	web.Must(web.PublishInTx(nil, retryproof.Event{Type: "paid"}))
	worker.WantStep("relay", 1)

	equal(t, "in the worker", fmt.Sprint(statusOf(worker).SubscriptionLags), "map[billing:1]")
	equal(t, "in the web process", len(statusOf(web).SubscriptionLags), 0)

	web.Clock.Advance(11 * time.Minute)
	equal(t, "without a worker", fmt.Sprint(statusOf(web).SubscriptionLags), "map[invoices:1]")
}

// Otherwise a subscription that wants few of a busy topic's messages would look stalled.
func TestObserver_SeesSkippedMessages(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t, func(c *retryproof.Config) { c.Queue = must(queuememory.New(c.Clock, queuememory.Config{})) })
	a.Must(a.Subscribe("billing", handleNothing, retryproof.SubscriptionConfig{Types: []string{"paid"}}))
	a.Drain()

	a.Must(a.PublishInTx(nil, retryproof.Event{Type: "viewed"}))
	a.Drain()
	a.WantEvent("inbox skipped")
}
