package stripe

import (
	"context"

	"github.com/retryproof/retryproof/payments/internal/errs"
)

// CustomerOwner returns the merchant_id in a customer's metadata, or "" if it has none or does not
// exist. Errors have the outcome Unknown.
func (c *Client) CustomerOwner(ctx context.Context, id string) (string, error) {
	if err := checkLookup(ctx, id, "customer ID is required"); err != nil {
		return "", err
	}
	customer, err := c.api.V1Customers.Retrieve(ctx, id, nil)
	if err == nil {
		return customer.Metadata["merchant_id"], nil
	}
	if err := lookupError(ctx, err); !errs.IsNotFound(err) {
		return "", err
	}
	return "", nil
}
