package stripe

import (
	"context"
	"time"

	stripesdk "github.com/stripe/stripe-go/v85"

	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/psp"
)

// List returns a page of the PaymentIntents created in [from, to), newest first, and a cursor to
// pass as after, or "" on the last page. It is meant for reconciliation and includes charges that
// other applications created. limit defaults to and is capped at [psp.MaxPage].
//
// The interval has a resolution of one second; see [psp.Window]. Unlike search, lists are strongly
// consistent: results for a past interval are complete, and an interval that is still open can
// only gain entries ahead of the first page.
//
// Errors have the outcome Unknown, with [retrytype.CodeNotFound] for an invalid cursor.
func (c *Client) List(ctx context.Context, from, to time.Time, after string, limit int) ([]psp.Charge, string, error) {
	params, window, err := listParams(ctx, from, to, after, limit)
	if err != nil || window == nil {
		return nil, "", err
	}
	l := c.api.V1PaymentIntents.List(ctx, &stripesdk.PaymentIntentListParams{ListParams: params, CreatedRange: window})
	return page(ctx, l, chargeOf, func(c psp.Charge) string { return c.ID })
}

// ListRefunds returns a page of the refunds created in [from, to), including those created
// manually, with the same paging as [Client.List].
func (c *Client) ListRefunds(ctx context.Context, from, to time.Time, after string, limit int) ([]psp.Refund, string, error) {
	params, window, err := listParams(ctx, from, to, after, limit)
	if err != nil || window == nil {
		return nil, "", err
	}
	l := c.api.V1Refunds.List(ctx, &stripesdk.RefundListParams{ListParams: params, CreatedRange: window})
	return page(ctx, l, refundOf, func(r psp.Refund) string { return r.ID })
}

// listParams returns the paging parameters and the creation-time filter of a list request. The
// filter is nil if [from, to) is empty at Stripe's resolution of one second.
func listParams(ctx context.Context, from, to time.Time, after string, limit int) (stripesdk.ListParams, *stripesdk.RangeQueryParams, error) {
	var params stripesdk.ListParams

	// A list has no ID to validate, so with this placeholder only ctx is checked.
	if err := checkLookup(ctx, "a window", ""); err != nil {
		return params, nil, err
	}

	size, err := psp.PageSize(limit)
	if err != nil {
		return params, nil, err
	}

	first, end := psp.Window(from, to)
	if first >= end {
		return params, nil, nil
	}

	params.Limit, params.StartingAfter = new(int64(size)), optional(after)
	// stripe-go omits a lower bound of 0, which is equivalent.
	return params, &stripesdk.RangeQueryParams{GreaterThanOrEqual: first, LesserThan: end}, nil
}

// page converts the items on the first page of l with read. It also returns the cursor of the next
// page, which is the last item's ID, or "" if there are no more pages.
func page[From, To any](ctx context.Context, l *stripesdk.V1List[From], read func(From) To, id func(To) string) ([]To, string, error) {
	if err := l.Err(); err != nil {
		return nil, "", listError(ctx, err)
	}
	out := conv.Each(l.Data(), read)
	if !l.Meta().HasMore || len(out) == 0 {
		return out, "", nil
	}
	return out, id(out[len(out)-1]), nil
}
