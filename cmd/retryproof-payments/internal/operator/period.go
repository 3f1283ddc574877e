package operator

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
)

// periodFlags select payments and refunds by creation time.
type periodFlags struct {
	Day  string `help:"Select the payments and refunds created on this calendar day in UTC. Alternative to --from and --to." placeholder:"YYYY-MM-DD" xor:"period"`
	From string `help:"Select the payments and refunds created at or after this time. Requires --to." placeholder:"RFC3339" xor:"period"`
	To   string `help:"Select the payments and refunds created before this time, at most 31 days after --from. Requires --from." placeholder:"RFC3339"`
}

// reconcileCommand compares the payments and refunds of a period with the provider's records.
type reconcileCommand struct {
	periodFlags
	Settle bool `help:"Also repair the database from the provider's records: resolve UNKNOWN outcomes, rebuild lost payments and refunds, and record missing disputes and refunds made at the provider."`
	cli.FormatFlag
}

// period returns the time range selected by --day, or by --from and --to. It includes from and
// excludes to.
func (r *periodFlags) period() (from, to time.Time, err error) {
	if r.Day != "" && r.To == "" {
		if from, err = time.Parse(time.DateOnly, r.Day); err != nil {
			err = fmt.Errorf("--day %q: expected YYYY-MM-DD", r.Day)
		}
		return from, from.AddDate(0, 0, 1), err
	}
	if r.From == "" || r.To == "" {
		return from, to, errors.New("set either --day YYYY-MM-DD, or both --from and --to")
	}

	if from, err = time.Parse(time.RFC3339, r.From); err != nil {
		return from, to, fmt.Errorf("--from %q: expected RFC 3339, such as 2026-11-30T00:00:00Z", r.From)
	}
	if to, err = time.Parse(time.RFC3339, r.To); err != nil {
		return from, to, fmt.Errorf("--to %q: expected RFC 3339, such as 2026-11-30T00:00:00Z", r.To)
	}
	if !from.Before(to) {
		err = fmt.Errorf("--from %s must be before --to %s", r.From, r.To)
	}

	return from, to, err
}

// Run makes the server compare the payments and refunds of the selected period with the payment
// provider's records, and prints the differences. It fails if any difference remains unresolved.
func (r *reconcileCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	from, to, err := r.period()
	if err != nil {
		return cli.Misuse(err)
	}

	var report payments.Reconciliation
	text, err := c.callJSON(ctx, http.MethodPost, "/operator/reconciliations",
		map[string]any{"from": from, "to": to, "settle": r.Settle}, &report)
	if err != nil {
		return err
	}
	if r.Format == "json" {
		err = indented(out, text)
	} else {
		err = errors.Join(writeReconciled(out.Stdout, "payments", report.Payments),
			writeReconciled(out.Stdout, "refunds", report.Refunds),
			writeAdjustments(out.Stdout, report.Adjustments))
	}

	if err == nil && (report.Payments.Open() || report.Refunds.Open() || report.Adjustments.Missing > 0) {
		err = errors.New("reconcile: differences remain between the database and the provider's records; see the report")
	}

	return err
}

// replayCommand implements "operator replay". After the queue has lost data, it rebuilds the
// payment and refund events of a given period and applies those that are missing.
type replayCommand struct{ periodFlags }

// Run makes the server rebuild the events of the selected period from its payment records, and
// apply those that the queue lost. It prints how many events were checked and applied.
func (r *replayCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	from, to, err := r.period()
	if err != nil {
		return cli.Misuse(err)
	}
	var replayed payments.Replayed
	if _, err := c.callJSON(ctx, http.MethodPost, "/operator/replays", map[string]any{"from": from, "to": to}, &replayed); err != nil {
		return err
	}
	fmt.Fprintf(out.Stdout, "checked %d events; applied %d that were missing\n",
		replayed.Events, replayed.Applied)
	return nil
}

// ones matches "1 local records" and "1 differences" in a reconciliation summary, so that they can
// be changed to the singular.
var ones = regexp.MustCompile(`(: |, )1 (local record|difference)s`)

// writeReconciled writes r, the result of comparing payments or refunds with the provider's
// records: a line of counts labelled with what, then a table of the differences.
func writeReconciled(w io.Writer, what string, r reconcile.Report) error {
	var text bytes.Buffer
	if err := r.WriteText(&text); err != nil {
		return err
	}
	counts, table, _ := strings.Cut(text.String(), "\n")
	_, err := fmt.Fprintf(w, "%s, %s\n%s", what, ones.ReplaceAllString(counts, "${1}1 $2"), table)
	return err
}

// writeAdjustments writes the part of a reconciliation report that covers adjustments, such as
// disputes and refunds made at the provider: the counts, then each one missing from the database.
// It writes nothing if the period has no adjustments.
func writeAdjustments(w io.Writer, r payments.AdjustmentReport) error {
	if r.Matched+r.Booked+r.Missing == 0 {
		return nil
	}

	var text bytes.Buffer
	fmt.Fprintf(&text, "adjustments: %d matched, %d booked, %d missing\n", r.Matched, r.Booked, r.Missing)
	for _, a := range r.Differences {
		fmt.Fprintf(&text, "  %s  %s  %s  %+d %s (minor units)\n", a.PaymentID, a.Type, a.Ref, a.Amount, a.Currency)
	}
	_, err := text.WriteTo(w)
	return err
}
