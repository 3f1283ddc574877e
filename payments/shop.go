package payments

import (
	"context"
	"fmt"
	"sync"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/webhook"
	"github.com/retryproof/retryproof/store"
)

// WebhookService is the service name of the outbox that holds the webhooks to merchants. It is
// separate from the outbox of the events for the queue, so that an outage of one destination does
// not delay the other.
const WebhookService = "payments-webhooks"

// webhookRefunded is the type of the webhook that reports a refund to a merchant, whether the
// refund was made through this service or directly at the processor.
const webhookRefunded = "payment.refunded"

// webhookData is the "data" member of a webhook to a merchant. Merchants depend on this format,
// unlike that of the internal queue events (eventBody).
type webhookData struct {
	PaymentID    retryproof.ID `json:"payment_id"`
	MerchantID   string        `json:"merchant_id"`
	OrderID      string        `json:"order_id"`
	Buyer        string        `json:"buyer,omitempty"` // the merchant's ID for its customer, if the merchant created the payment
	Amount       int64         `json:"amount"`
	Currency     string        `json:"currency"`
	RefundID     retryproof.ID `json:"refund_id,omitempty"`
	AdjustmentID retryproof.ID `json:"adjustment_id,omitempty"`
	Reason       string        `json:"reason,omitempty"`
}

// shopWebhooks sends webhooks to merchants. Its fields are nil without Deps.Webhook.
type shopWebhooks struct {
	client    *retryproof.Client[*store.Tx]
	publisher *webhook.Publisher
}

func (s *System) initShopWebhooks() (err error) {
	if s.deps.Webhook == nil {
		return nil
	}

	s.shops.publisher, err = webhook.New(s.deps.DB, webhook.Config{
		Service:   WebhookService,
		Endpoint:  s.shopEndpoint,
		Transport: s.deps.WebhookTransport,
		Observe:   func(result, _ string) { s.deps.Metrics.Add("retryproof_shop_webhooks_total", 1, "result", result) },
		Logger:    s.deps.Logger,
		Clock:     s.deps.Clock,
		Rand:      s.deps.Rand,
	})
	if err != nil {
		return err
	}

	s.shops.client, err = retryproof.New(store.Portable(s.deps.DB), retryproof.Config{
		Service: WebhookService,
		Queue:   s.shops.publisher,
		Outbox:  retryproof.OutboxConfig{PollInterval: s.config.RelayEvery, Lease: s.config.RelayLease},
		Logger:  s.deps.Logger,
		Clock:   s.deps.Clock,
		Rand:    s.deps.Rand,
	})
	return err
}

func (s *System) shopEndpoint(_ context.Context, merchant string) (webhook.Endpoint, error) {
	endpoint, ok := s.deps.Webhook(merchant)
	if !ok {
		return endpoint, fmt.Errorf("payments: merchant %q no longer has a webhook endpoint", merchant)
	}
	return endpoint, nil
}

// notifyShop adds a webhook about the event e to the outbox in tx, if the merchant has a webhook
// endpoint.
func (s *System) notifyShop(ctx context.Context, tx *store.Tx, id, eventType string, e eventBody) error {
	if s.deps.Webhook == nil {
		return nil
	}
	if _, ok := s.deps.Webhook(e.MerchantID); !ok {
		return nil
	}

	if eventType == EventRefunded || eventType == EventRefundedExternally {
		eventType = webhookRefunded
	}
	data := webhookData{
		PaymentID:    e.PaymentID,
		MerchantID:   e.MerchantID,
		OrderID:      e.OrderID,
		Buyer:        e.Buyer,
		Amount:       e.Amount,
		Currency:     e.Currency,
		RefundID:     e.RefundID,
		AdjustmentID: e.AdjustmentID,
		Reason:       e.Reason,
	}
	return s.shops.client.Publish(ctx, tx, retryproof.Event{
		ID:    id,
		Type:  eventType,
		Group: e.MerchantID,
		Body:  jsonOf(data),
		At:    e.At,
		Trace: e.trace,
	})
}

// start relays and delivers webhooks in the background until ctx is canceled or stop is called.
// stop waits for the goroutines to exit.
func (w shopWebhooks) start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup //nolint:forbidigo // the simulator never calls start
	if w.client != nil {
		running.Go(func() { _ = w.client.Run(ctx) }) // fails only if System.Run is already running
		running.Go(func() { w.publisher.Run(ctx) })
	}
	return func() {
		cancel()
		running.Wait()
	}
}

// WebhookClient returns the retryproof client whose outbox holds the webhooks to merchants, or nil
// without Deps.Webhook.
func (s *System) WebhookClient() *retryproof.Client[*store.Tx] { return s.shops.client }

// WebhooksOnce moves one batch of merchant webhooks from the outbox to the delivery queue, and
// tries to deliver those that are due. It returns the number of delivery attempts.
func (s *System) WebhooksOnce(ctx context.Context) (int, error) {
	if s.shops.client == nil {
		return 0, nil
	}

	for _, task := range s.shops.client.Tasks() {
		if task.Name == "relay" {
			if _, err := task.RunOnce(ctx); err != nil {
				return 0, err
			}
		}
	}
	return s.shops.publisher.RunOnce(ctx)
}
