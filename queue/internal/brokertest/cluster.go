package brokertest

import (
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/retryproof/retryproof/queue"
)

// NodeLoss tests that a cluster survives the loss of one broker node. It publishes to two
// subscriptions and calls kill halfway through. Both must receive every message in order.
func NodeLoss(t *testing.T, q queue.Queue, kill func()) {
	t.Helper()
	messages := Messages("m", 4000, 20)

	var subscribers sync.WaitGroup
	defer subscribers.Wait()
	for _, name := range []string{"billing", "mail"} {
		Eventually(t, "the subscription", func() bool { return q.Subscribe(t.Context(), name) == nil })
		subscribers.Go(func() {
			t.Run(name, func(t *testing.T) { Drain(t, q, name, len(messages)) })
		})
	}

	for i, batch := range slices.Collect(slices.Chunk(messages, 50)) {
		if i == 40 { // Half of the 80 batches, or 2,000 messages, have been sent.
			Eventually(t, "the billing subscriber to acknowledge its first messages", func() bool {
				lag, err := q.Lag(t.Context(), "billing")
				return err == nil && lag < 2000
			})
			subscribers.Go(kill)
		}
		Eventually(t, "the broker to accept a batch of messages", func() bool { return q.Send(t.Context(), batch...) == nil })
	}
}

// RequireCluster skips a test that starts several brokers unless RETRYPROOF_TEST_CLUSTER is set.
func RequireCluster(t testing.TB) {
	t.Helper()
	if os.Getenv("RETRYPROOF_TEST_CLUSTER") == "" {
		t.Skip("set RETRYPROOF_TEST_CLUSTER=1 to start a three-node cluster")
	}
}
