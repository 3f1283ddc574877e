package retryproof_test

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
)

// printingSender stands in for the producer of a topic that the service only writes to.
type printingSender struct{}

func (printingSender) Send(_ context.Context, messages ...queue.Message) error {
	for _, m := range messages {
		fmt.Println("sending", m.Type, "with the key", m.Group)
	}
	return nil
}

// A service reads another team's topic, and publishes to its own.
func ExampleClient_Topic() {
	ctx, client := context.Background(), newShop()
	paymentsQueue, err := queuememory.New(extend.Config(client).Clock, queuememory.Config{})
	check(err)
	billingQueue := printingSender{}

	payments, err := client.Topic("payments", paymentsQueue)
	check(err)
	billing, err := client.Topic("billing", billingQueue)
	check(err)

	err = payments.Subscribe("credit", func(ctx context.Context, tx Tx, m retryproof.Message) error {
		fmt.Println("crediting", m.Group)
		return billing.Publish(ctx, tx, retryproof.Event{Type: "balance.credited", Group: m.Group})
	})
	check(err)
	runFor(client, time.Second) // a service calls client.Run instead

	check(paymentsQueue.Send(ctx, queue.Message{ID: "payment-7", Group: "account-3"}))
	runFor(client, time.Minute)
	// Output:
	// crediting account-3
	// sending balance.credited with the key account-3
}
