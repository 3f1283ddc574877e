package operator

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
)

// listCommand implements "operator list", which lists unresolved payments and refunds.
type listCommand struct {
	cli.FormatFlag
}

// Run lists the payments and refunds that have no final outcome yet, except those waiting for
// the buyer to complete 3-D Secure.
func (l *listCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	var list struct {
		Unknown []struct {
			ID, Kind, State, Currency string
			PaymentID                 string `json:"payment_id"`
			Amount                    int64
			Attempts                  int
			CreatedAt                 time.Time  `json:"created_at"`
			NextAt                    *time.Time `json:"next_at"`
		}
		Limit int
	}

	text, err := c.callJSON(ctx, http.MethodGet, "/operator/unknown", nil, &list)
	if err != nil || l.Format == "json" {
		return errors.Join(err, writeJSON(out, text))
	}
	if len(list.Unknown) == 0 {
		fmt.Fprintln(out.Stdout, "no unresolved payments or refunds")
		return nil
	}

	currencies, err := c.currencies(ctx)
	if err != nil {
		return err
	}

	t := cli.NewTable(out.Stdout)
	t.Row("kind", "id", "state", "amount", "attempts", "since", "next lookup")
	for _, u := range list.Unknown {
		next := "–"
		if u.NextAt != nil {
			next = u.NextAt.Format(time.RFC3339)
		}
		t.Row(u.Kind, u.ID, u.State, currencies.Format(u.Amount, u.Currency), u.Attempts,
			u.CreatedAt.Format(time.RFC3339), next)
	}

	if len(list.Unknown) >= list.Limit {
		fmt.Fprintf(t, "… more may exist: the list is limited to %d payments and as many refunds\n", list.Limit)
	}

	return t.Flush()
}

// deadLettersCommand implements "operator dead-letters", which lists failed events, messages and
// webhooks, and conflicts with the provider's records.
type deadLettersCommand struct {
	cli.FormatFlag
}

// Run lists dead letters (failed events, messages and webhooks), and conflicts between the database
// and the payment provider's records.
func (p *deadLettersCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	var list struct {
		DeadLetters []struct {
			Hop, ID, Group, Reason string
			Attempts               int
			DeadLetteredAt         time.Time `json:"dead_lettered_at"`
		} `json:"dead_letters"`
		Limit int
	}

	text, err := c.callJSON(ctx, http.MethodGet, "/operator/dead-letters", nil, &list)
	if err != nil || p.Format == "json" {
		return errors.Join(err, writeJSON(out, text))
	}
	if len(list.DeadLetters) == 0 {
		fmt.Fprintln(out.Stdout, "no dead letters")
		return nil
	}

	t := cli.NewTable(out.Stdout)
	t.Row("hop", "id", "group", "attempts", "since", "reason")
	for _, m := range list.DeadLetters {
		t.Row(m.Hop, m.ID, m.Group, m.Attempts, m.DeadLetteredAt.Format(time.RFC3339),
			strings.Join(strings.Fields(m.Reason), " "))
	}

	if len(list.DeadLetters) >= list.Limit {
		fmt.Fprintf(t, "… more may exist: the list is limited to %d dead letters of each kind (the hop column)\n",
			list.Limit)
	}

	return t.Flush()
}

// findCommand implements "operator find", which searches payments by ID, order, key or buyer.
type findCommand struct {
	Name string `arg:"" name:"QUERY" help:"What to search for: a payment, refund, charge or order ID, MERCHANT/ORDER, an idempotency key or a buyer's user name."`
	cli.FormatFlag
}

// Run prints the payments that match the search term, such as an order ID or an idempotency key.
func (f *findCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	var list struct {
		Found []struct {
			ID, State, Currency, Caller, By string
			OrderID                         string `json:"order_id"`
			MerchantID                      string `json:"merchant_id"`
			Amount                          int64
			CreatedAt                       time.Time `json:"created_at"`
		}
		Limit int
	}

	text, err := c.callJSON(ctx, http.MethodGet, "/operator/payments?q="+url.QueryEscape(f.Name), nil, &list)
	if err != nil || f.Format == "json" {
		return errors.Join(err, writeJSON(out, text))
	}
	if len(list.Found) == 0 {
		fmt.Fprintln(out.Stdout, "no matching payments")
		return nil
	}

	currencies, err := c.currencies(ctx)
	if err != nil {
		return err
	}

	t := cli.NewTable(out.Stdout)
	t.Row("payment", "state", "amount", "merchant", "order", "buyer", "since", "found by")
	for _, p := range list.Found {
		t.Row(p.ID, p.State, currencies.Format(p.Amount, p.Currency), p.MerchantID, p.OrderID,
			p.Caller, p.CreatedAt.Format(time.RFC3339), p.By)
	}

	if len(list.Found) >= list.Limit {
		fmt.Fprintf(t, "… more may exist: the list is limited to %d payments for each field that was searched\n",
			list.Limit)
	}

	return t.Flush()
}

// statusCommand implements "operator status", which prints the outbox backlog and the queue delay.
type statusCommand struct{}

// Run prints, as JSON, the backlog of unsent outbox events and how long the last message that the
// server received had waited in the queue.
func (*statusCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	text, err := c.call(ctx, http.MethodGet, "/operator/status", nil)
	if err != nil {
		return err
	}
	return indented(out, text)
}
