// Package console implements the commands for the payment pages of a running server's console. For
// its other pages, see "retryproof admin".
package console

import (
	"context"
	"fmt"
	"net/url"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/adminapi"
	"github.com/retryproof/retryproof/cmd/internal/cli"
)

// FindCommand searches for payments.
type FindCommand struct {
	Query string `arg:"" help:"A payment, refund, charge or order ID, MERCHANT/ORDER, an idempotency key or a buyer."`
	adminapi.Flags
}

// Run prints the matching payments, newest first.
func (f *FindCommand) Run(ctx context.Context, out cli.Output) error {
	api, err := f.Client()
	if err != nil {
		return err
	}
	query := url.Values{"q": {f.Query}}
	if f.Format == "json" {
		return api.Print(ctx, out, "payments", query)
	}

	var list struct {
		Found []struct {
			ID, State, Currency, Caller, By string
			OrderID                         string `json:"order_id"`
			MerchantID                      string `json:"merchant_id"`
			Amount                          int64
			CreatedAt                       time.Time `json:"created_at"`
		}
		Limit               int
		Inexact, Incomplete bool
	}
	if err := api.Get(ctx, "payments", query, &list); err != nil {
		return err
	}

	if list.Inexact {
		fmt.Fprintln(out.Stdout, "no exact match; any payments below only contain the text")
	}
	t := cli.NewTable(out.Stdout)
	t.Row("payment", "state", "minor units", "currency", "merchant", "order", "caller", "since", "found by")
	for _, p := range list.Found {
		t.Row(p.ID, p.State, p.Amount, p.Currency, p.MerchantID, p.OrderID, p.Caller, p.CreatedAt.Format(time.RFC3339), p.By)
	}
	if list.Incomplete {
		fmt.Fprintln(t, "… more may contain it: continue on the console's page Search")
	} else if len(list.Found) >= list.Limit {
		fmt.Fprintf(t, "… more may exist: at most %d are shown for each kind of match\n", list.Limit)
	}
	return t.Flush()
}

// ShowCommand prints one payment.
type ShowCommand struct {
	ID string `arg:"" help:"Payment or refund ID."`
	adminapi.Flags
}

// Run prints the payment as JSON, with its refunds, adjustments, history and hops.
func (s *ShowCommand) Run(ctx context.Context, out cli.Output) error {
	api, err := s.Client()
	if err != nil {
		return err
	}
	return api.Print(ctx, out, "payment", url.Values{"id": {s.ID}})
}

// JobsCommand prints the progress of the background jobs.
type JobsCommand struct{ adminapi.Flags }

// Run prints the queue delay, and the last checkpoint and recount of the daily totals, as JSON.
func (j *JobsCommand) Run(ctx context.Context, out cli.Output) error {
	api, err := j.Client()
	if err != nil {
		return err
	}
	return api.Print(ctx, out, "jobs", nil)
}
