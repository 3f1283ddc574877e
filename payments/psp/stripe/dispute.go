package stripe

import (
	"cmp"
	"context"
	"math"
	"slices"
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

	moved := slices.DeleteFunc(d.BalanceTransactions, func(t *stripesdk.BalanceTransaction) bool { return t == nil || t.Amount == 0 })
	slices.SortStableFunc(moved, func(a, b *stripesdk.BalanceTransaction) int { return cmp.Compare(a.Created, b.Created) })

	// held is what the dispute withholds so far, in the dispute's currency.
	held := int64(0)
	for _, t := range moved {
		amount := t.Amount
		if t.Currency != d.Currency {
			// The transaction is in the account's settlement currency, and must be converted to the
			// dispute's currency. The first transaction withdrew exactly d.Amount, so scale this one by
			// its ratio to the first. If the amount still withheld would then be less than 2% of
			// d.Amount, that remainder comes from rounding or a missing exchange rate. Treat the
			// transaction as returning everything.
			amount = int64(math.Round(float64(d.Amount) * unconverted(t) / math.Abs(unconverted(moved[0]))))
			if rest := held - amount; max(rest, -rest) < d.Amount/50 {
				amount = held
			}
		}
		held -= amount
		out.Transactions = append(out.Transactions, psp.BalanceTransaction{ID: t.ID, Amount: amount})
	}
	return out
}

// unconverted returns the amount of t before its conversion to the settlement currency.
func unconverted(t *stripesdk.BalanceTransaction) float64 {
	return float64(t.Amount) / cmp.Or(t.ExchangeRate, 1)
}
