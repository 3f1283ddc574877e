package stripe

import (
	"context"
	"math/big"
	"strings"
	"time"

	stripesdk "github.com/stripe/stripe-go/v85"

	"github.com/retryproof/retryproof/payments/psp"
)

// ListDisputes returns a page of the disputes opened in [from, to), with the same paging as
// [Client.List]. A dispute can be opened months before its funds are reinstated.
func (c *Client) ListDisputes(
	ctx context.Context,
	from, to time.Time,
	after string,
	limit int,
) ([]psp.Dispute, string, error) {
	params, window, err := listParams(ctx, from, to, after, limit)
	if err != nil || window == nil {
		return nil, "", err
	}

	l := c.api.V1Disputes.List(ctx, &stripesdk.DisputeListParams{ListParams: params, CreatedRange: window})
	return page(ctx, l, disputeOf, func(d psp.Dispute) string { return d.ID })
}

// disputeOf converts a Stripe dispute to a psp.Dispute. A dispute's status does not show whether
// funds have moved, so the amounts come from its balance transactions
// (docs.stripe.com/api/disputes/object).
func disputeOf(d *stripesdk.Dispute) psp.Dispute {
	out := psp.Dispute{
		ID:       d.ID,
		Currency: strings.ToUpper(string(d.Currency)),
		Reason:   string(d.Reason),
		Created:  time.Unix(d.Created, 0).UTC(),
	}
	if d.PaymentIntent != nil {
		out.ChargeID = d.PaymentIntent.ID
	}

	converted := false
	for _, t := range d.BalanceTransactions {
		if t == nil {
			continue
		}
		converted = converted || t.Currency != d.Currency
		out.Withdrawn += max(0, -t.Amount)
		out.Reinstated += max(0, t.Amount)
	}
	if !converted || out.Withdrawn == 0 {
		return out
	}

	// The transactions are in the settlement currency, each at its own exchange rate. A win returns
	// the whole disputed amount. Otherwise the share is estimated from their ratio.
	if out.Reinstated > 0 && d.Status == stripesdk.DisputeStatusWon {
		out.Reinstated = out.Withdrawn
	}
	share := new(big.Int).Mul(big.NewInt(d.Amount), big.NewInt(min(out.Reinstated, out.Withdrawn)))
	out.Withdrawn, out.Reinstated = d.Amount, share.Quo(share, big.NewInt(out.Withdrawn)).Int64()
	return out
}
