package orders

import (
	"context"
	"net/http"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/webhook"
	"github.com/retryproof/retryproof/store/postgres"
)

// Partners sends webhooks to the shop's partners.
type Partners struct {
	*retryproof.Client[pgx.Tx]
	publisher *webhook.Publisher
}

// NewPartners returns a webhook sender for endpoints, which is keyed by partner name. db must have
// been opened with the tables from webhook.Tables.
func NewPartners(db *postgres.Store, endpoints map[string]webhook.Endpoint) (*Partners, error) {
	publisher, err := webhook.New(db, webhook.Config{
		Service:   "partners",
		Transport: http.DefaultTransport, // allows internal addresses, since we configure these URLs
		Endpoint: func(_ context.Context, partner string) (webhook.Endpoint, error) {
			return endpoints[partner], nil
		},
	})
	if err != nil {
		return nil, err
	}

	client, err := retryproof.New(db, retryproof.Config{Service: "partners", Queue: publisher})
	return &Partners{client, publisher}, err
}

// Shipped sends a webhook to a partner if tx commits. order is JSON.
func (p *Partners) Shipped(ctx context.Context, tx pgx.Tx, partner string, order []byte) error {
	return p.Publish(ctx, tx, retryproof.Event{Type: "order.shipped", Group: partner, Body: order})
}

// Run delivers webhooks until ctx is canceled.
func (p *Partners) Run(ctx context.Context) error {
	var delivering sync.WaitGroup
	delivering.Go(func() { p.publisher.Run(ctx) })
	defer delivering.Wait()

	return p.Client.Run(ctx)
}
