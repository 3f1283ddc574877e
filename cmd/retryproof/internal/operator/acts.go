package operator

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/internal/clip"
)

// askCommand has the processor asked again.
type askCommand struct {
	paymentArg
	Refund string `help:"Ask about this refund of the payment instead." placeholder:"ID"`
}

// Run makes the question due.
func (a *askCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	_, err := c.call(ctx, http.MethodPost, a.path(a.Refund)+"/recheck", nil)
	if err == nil {
		fmt.Fprintln(out.Stdout, "the processor is being asked; see operator show", clip.Line(a.ID))
	}
	return err
}

// verdictCommand decides.
type verdictCommand struct {
	paymentArg
	Refund    string `help:"Decide this refund of the payment instead." placeholder:"ID"`
	State     string `help:"SUCCEEDED, FAILED, or VOID when it never ran and never will." required:"" enum:"SUCCEEDED,FAILED,VOID"`
	Reference string `help:"The processor's id of the charge or refund (Stripe: pi_… or re_…); needed for SUCCEEDED." placeholder:"ID"`
	Reason    string `help:"Why: what was seen, where. It is kept as evidence with your name." required:""`
}

// Run applies the verdict and prints what the payment is then.
func (v *verdictCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	if strings.TrimSpace(v.Reason) == "" {
		return cli.Misusef("--reason is empty: say what was seen, and where; it is kept as evidence")
	}
	if v.State == "SUCCEEDED" && v.Reference == "" {
		return cli.Misusef("--state SUCCEEDED needs --reference, the processor's id of the charge or refund")
	}
	text, err := c.call(ctx, http.MethodPost, v.path(v.Refund)+"/resolution", map[string]string{"state": v.State, "reference": v.Reference, "reason": v.Reason})
	if err != nil {
		return err
	}
	return indented(out, text)
}

// redriveCommand puts back what was parked.
type redriveCommand struct {
	Hop string `arg:"" name:"HOP" help:"Where it was parked: outbox, inbox, processor or conflict." enum:"outbox,inbox,processor,conflict"`
	ID  string `arg:"" name:"ID" help:"The event's id, as operator parked shows it."`
}

// Run puts it back.
func (r *redriveCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	if r.ID == "" {
		return cli.Misusef("ID is empty: give the event's id (operator parked shows what is parked)")
	}
	_, err := c.call(ctx, http.MethodPost, "/operator/dead-letters/"+r.Hop+"/"+url.PathEscape(r.ID)+"/redrive", nil)
	if err == nil {
		done := map[string]string{"inbox": "applied:", "outbox": "put back, a relay sends it:"}[r.Hop]
		fmt.Fprintln(out.Stdout, cmp.Or(done, "off the list, with your name:"), clip.Line(r.ID))
	}
	return err
}
