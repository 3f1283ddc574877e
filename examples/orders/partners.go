package orders

import (
	"context"
	"net/http"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/webhook"
)

// Partners sends webhooks to the shop's partners.
type Partners struct {
	webhooks *webhook.Publisher[pgx.Tx]
}

// NewPartners returns a webhook sender for endpoints, which is keyed by partner name. client.Run
// delivers the webhooks.
func NewPartners(client *retryproof.Client[pgx.Tx], endpoints map[string]webhook.Endpoint) (*Partners, error) {
	webhooks, err := webhook.New(client, webhook.Config{
		Transport: http.DefaultTransport, // allows internal addresses, since we configure these URLs
		Endpoint: func(_ context.Context, partner string) (webhook.Endpoint, error) {
			return endpoints[partner], nil
		},
	})
	return &Partners{webhooks}, err
}

// Shipped sends a webhook to a partner if tx commits. order is JSON.
func (p *Partners) Shipped(ctx context.Context, tx pgx.Tx, partner string, order []byte) error {
	return p.webhooks.Publish(ctx, tx, retryproof.Event{Type: "order.shipped", Group: partner, Body: order})
}
