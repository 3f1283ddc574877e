package operator

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/internal/clip"
)

// recheckCommand implements "operator recheck", which schedules an immediate recovery attempt for
// an UNKNOWN payment or refund.
type recheckCommand struct {
	paymentArg
	Refund string `help:"Recheck this refund, instead of the payment that it belongs to. This may resend it to the provider with the same idempotency key." placeholder:"ID"`
}

// Run schedules the recovery attempt. It does not wait for the result.
func (a *recheckCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	_, err := c.call(ctx, http.MethodPost, a.path(a.Refund)+"/recheck", nil)
	if err == nil {
		fmt.Fprintln(out.Stdout,
			"recovery attempt scheduled; for the result, run: retryproof operator show", clip.Line(a.ID))
	}
	return err
}

// resolveCommand records the outcome of an UNKNOWN payment or refund, as verified by an operator.
type resolveCommand struct {
	paymentArg
	Refund    string `help:"Record the outcome of this refund, instead of the payment that it belongs to." placeholder:"ID"`
	State     string `help:"Final state to record: SUCCEEDED, FAILED, or VOID if the provider never ran the payment or refund and never will." required:"" enum:"SUCCEEDED,FAILED,VOID"`
	Reference string `help:"The provider's charge or refund ID (Stripe: pi_… or re_…). Required for SUCCEEDED; not allowed for VOID." placeholder:"ID"`
	Reason    string `help:"How you verified the outcome of the payment or refund. Stored as evidence with the operator name of your token." required:""`
}

// Run sends the server the outcome of a payment or refund that an operator has verified manually,
// and prints the updated payment.
func (v *resolveCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	if strings.TrimSpace(v.Reason) == "" {
		return cli.Misusef("--reason is empty: describe how you verified the outcome; it is stored as evidence")
	}
	if v.State == "SUCCEEDED" && v.Reference == "" {
		return cli.Misusef("--state SUCCEEDED requires --reference, the provider's charge or refund ID")
	}

	text, err := c.call(ctx, http.MethodPost, v.path(v.Refund)+"/resolution", map[string]string{
		"state":     v.State,
		"reference": v.Reference,
		"reason":    v.Reason,
	})
	if err != nil {
		return err
	}

	return indented(out, text)
}

// redriveCommand retries a dead letter (an event, message or webhook that kept failing), or
// dismisses a conflict with the provider's records.
type redriveCommand struct {
	Hop string `arg:"" name:"HOP" help:"Kind of dead letter or conflict, from the hop column of 'operator dead-letters'. These are retried: outbox (an unsent event), inbox (an unapplied message) and webhook (to a merchant). These are dismissed: processor (a charge or refund that only the provider has) and conflict (a payment or refund to review, such as an order paid twice)." enum:"outbox,inbox,webhook,processor,conflict"`
	ID  string `arg:"" name:"ID" help:"ID of the dead letter or conflict, as listed by 'operator dead-letters'."`
}

// Run makes the server retry the failed event, message or webhook with the given ID. If the ID is
// that of a conflict with the payment provider's records, the server dismisses it instead.
func (r *redriveCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	if r.ID == "" {
		return cli.Misusef("ID is empty: use an ID from operator dead-letters")
	}
	_, err := c.call(ctx, http.MethodPost,
		"/operator/dead-letters/"+r.Hop+"/"+url.PathEscape(r.ID)+"/redrive", nil)
	if err == nil {
		done := map[string]string{"inbox": "applied:", "outbox": "returned to the outbox:", "webhook": "queued for delivery:"}[r.Hop]
		fmt.Fprintln(out.Stdout, cmp.Or(done, "conflict dismissed (recorded under your name):"), clip.Line(r.ID))
	}
	return err
}
