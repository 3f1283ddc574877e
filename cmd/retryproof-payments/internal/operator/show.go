package operator

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
)

// showCommand implements "operator show", which prints one payment with its refunds and history.
type showCommand struct {
	paymentArg
	cli.FormatFlag
}

// Run fetches the payment with the given ID from the server, and prints it with its refunds and
// history.
func (s *showCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	var p paymentView
	text, err := c.callJSON(ctx, http.MethodGet, s.path(""), nil, &p)
	if err != nil {
		return err
	}
	if s.Format == "json" {
		return indented(out, text)
	}

	currencies, err := c.currencies(ctx)
	if err != nil {
		return err
	}

	return p.print(out.Stdout, currencies)
}

// paymentView is a payment as returned by the operator API.
type paymentView struct {
	ID, State, Caller, Currency string
	OrderID                     string `json:"order_id"`
	MerchantID                  string `json:"merchant_id"`
	ChargeID                    string `json:"charge_id"`
	DeclineCode                 string `json:"decline_code"`
	Amount, Refunded            int64
	CreatedAt                   time.Time `json:"created_at"`
	UpdatedAt                   time.Time `json:"updated_at"`
	Evidence                    []evidenceView
	Refunds                     []refundView
	Adjustments                 []payments.Adjustment
}

type refundView struct {
	ID, State, Currency string
	RefundID            string `json:"refund_id"`
	FailureCode         string `json:"failure_code"`
	Amount              int64
	Evidence            []evidenceView
}

type evidenceView struct {
	At               time.Time
	Kind, By, Detail string
}

// print writes the payment and its refunds, each with the evidence for its outcome (such as
// provider responses and webhooks). Disputes and other adjustments made at the provider follow.
func (p paymentView) print(w io.Writer, currencies psp.Currencies) error {
	t := cli.NewTable(w)
	for _, row := range [][2]string{
		{"payment", p.ID},
		{"state", p.State},
		{"amount", currencies.Format(p.Amount, p.Currency)},
		{"refunded", currencies.Format(p.Refunded, p.Currency)},
		{"order", p.OrderID},
		{"merchant", p.MerchantID},
		{"caller", p.Caller},
		{"provider charge ID", p.ChargeID},
		{"declined", p.DeclineCode},
		{"created", p.CreatedAt.Format(time.RFC3339)},
		{"updated", p.UpdatedAt.Format(time.RFC3339)},
	} {
		if row[1] != "" {
			t.Row(row[0], row[1])
		}
	}

	if err := t.Flush(); err != nil {
		return err
	}
	if err := printEvidence(w, "evidence", p.Evidence); err != nil {
		return err
	}

	for _, f := range p.Refunds {
		line := fmt.Sprintf("refund %s: %s, %s", f.ID, f.State, currencies.Format(f.Amount, f.Currency))
		if f.RefundID != "" {
			line += ", " + f.RefundID + " at the provider"
		}
		if f.FailureCode != "" {
			line += ", " + f.FailureCode
		}
		fmt.Fprintf(w, "\n%s\n", clip.Line(line))
		if err := printEvidence(w, "refund evidence", f.Evidence); err != nil {
			return err
		}
	}

	return printAdjustments(w, currencies, p.Adjustments)
}

func printAdjustments(w io.Writer, currencies psp.Currencies, list []payments.Adjustment) error {
	if len(list) == 0 {
		return nil
	}

	fmt.Fprintln(w)
	t := cli.NewTable(w)
	t.Row("adjustments", "type", "balance change", "provider ID", "reason")
	for _, a := range list {
		t.Row(a.CreatedAt.Format(time.RFC3339), a.Type, currencies.Format(a.Amount, a.Currency), a.Ref, a.Reason)
	}
	return t.Flush()
}

func printEvidence(w io.Writer, title string, list []evidenceView) error {
	if len(list) == 0 {
		_, err := fmt.Fprintf(w, "%s: none\n", title)
		return err
	}
	t := cli.NewTable(w)
	t.Row(title, "kind", "by", "detail")
	for _, e := range list {
		t.Row(e.At.Format(time.RFC3339), e.Kind, e.By, e.Detail)
	}
	return t.Flush()
}
