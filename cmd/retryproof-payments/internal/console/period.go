package console

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"

	"github.com/retryproof/retryproof/cmd/internal/adminapi"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/payments/repair"
)

// periodFlags select payments and refunds by creation time. The server validates them.
type periodFlags struct {
	Day    string `help:"A calendar day in UTC." placeholder:"YYYY-MM-DD"`
	From   string `help:"Start of the period, instead of --day." placeholder:"RFC3339"`
	To     string `help:"End of the period, exclusive and at most 31 days after --from." placeholder:"RFC3339"`
	Reason string `required:"" help:"Why you are doing this, for the audit log."`
	adminapi.Flags
}

// post sends the flags, added to fields, to a page of the console.
func (p *periodFlags) post(ctx context.Context, page string, fields map[string]string, result any) error {
	api, err := p.Client()
	if err != nil {
		return err
	}
	fields["day"], fields["from"], fields["to"], fields["reason"] = p.Day, p.From, p.To, p.Reason
	return api.Post(ctx, page, fields, result)
}

// ReconcileCommand compares the payments and refunds of a period with the provider's records.
type ReconcileCommand struct {
	periodFlags
	Settle bool `help:"Also resolve unknown outcomes, correct wrong ones, rebuild lost payments and refunds, and book missing adjustments."`
}

// Run prints the differences. It fails if any remains unresolved.
func (r *ReconcileCommand) Run(ctx context.Context, out cli.Output) error {
	var report repair.Reconciliation
	err := r.post(ctx, "reconcile", map[string]string{"settle": strconv.FormatBool(r.Settle)}, &report)
	if err != nil {
		return err
	}

	if r.Format == "json" {
		err = adminapi.PrintJSON(out, report)
	} else {
		err = writeReconciliation(out.Stdout, report)
	}

	unbooked := report.Adjustments.Missing + report.Unposted
	differs := report.Payments.Open() || report.Refunds.Open() || unbooked > 0
	if err == nil && differs {
		err = errors.New("reconcile: differences remain between the database and the provider's records; see the report")
	}
	return err
}

// ReplayCommand applies the events of a period that the queue has lost.
type ReplayCommand struct{ periodFlags }

// Run prints how many events were checked and applied.
func (r *ReplayCommand) Run(ctx context.Context, out cli.Output) error {
	var replayed repair.Replayed
	if err := r.post(ctx, "replay", map[string]string{}, &replayed); err != nil {
		return err
	}

	if r.Format == "json" {
		return adminapi.PrintJSON(out, replayed)
	}
	_, err := fmt.Fprintf(out.Stdout, "checked %d events; applied %d that were missing\n", replayed.Events, replayed.Applied)
	return err
}

// writeReconciliation writes the counts and the differences of payments and refunds. If the period has
// adjustments, such as disputes, it adds their counts and each one that the database lacks.
func writeReconciliation(w io.Writer, r repair.Reconciliation) error {
	fmt.Fprint(w, "payments, ")
	err := r.Payments.WriteText(w)
	fmt.Fprint(w, "refunds, ")
	err = errors.Join(err, r.Refunds.WriteText(w))

	if r.Unposted > 0 {
		fmt.Fprintf(w, "ledger: %d payments or refunds are missing from their merchant's balance\n", r.Unposted)
	}
	if a := r.Adjustments; a.Matched+a.Booked+a.Missing > 0 {
		fmt.Fprintf(w, "adjustments: %d matched, %d booked, %d missing\n", a.Matched, a.Booked, a.Missing)
		for _, d := range a.Differences {
			line := fmt.Sprintf("%s  %s  %s  %+d %s (minor units)", d.PaymentID, d.Type, d.Ref, d.Amount, d.Currency)
			fmt.Fprintln(w, " ", clip.Line(line))
		}
	}
	return err
}
