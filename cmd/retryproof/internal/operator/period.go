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

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
)

// periodFlags say which payments an operator means, by when they were made.
type periodFlags struct {
	Day  string `help:"A day, in UTC." placeholder:"YYYY-MM-DD" xor:"period"`
	From string `help:"The period's begin, with --to." placeholder:"RFC3339" xor:"period"`
	To   string `help:"The period's end, not part of it." placeholder:"RFC3339"`
}

// reconcileCommand compares a period.
type reconcileCommand struct {
	periodFlags
	Settle bool `help:"Close what is unknown here and definite at the processor."`
	cli.FormatFlag
}

// period reads the flags.
func (r *periodFlags) period() (from, to time.Time, err error) {
	if r.Day != "" && r.To == "" {
		if from, err = time.Parse(time.DateOnly, r.Day); err != nil {
			err = fmt.Errorf("--day %q: a day is YYYY-MM-DD", r.Day)
		}
		return from, from.AddDate(0, 0, 1), err
	}
	if r.From == "" || r.To == "" {
		return from, to, errors.New("give --day YYYY-MM-DD, or --from and --to")
	}
	if from, err = time.Parse(time.RFC3339, r.From); err != nil {
		return from, to, fmt.Errorf("--from %q: a moment is RFC 3339, such as 2026-11-30T00:00:00Z", r.From)
	}
	if to, err = time.Parse(time.RFC3339, r.To); err != nil {
		return from, to, fmt.Errorf("--to %q: a moment is RFC 3339, such as 2026-11-30T00:00:00Z", r.To)
	}
	if !from.Before(to) {
		err = fmt.Errorf("--from %s must be before --to %s", r.From, r.To)
	}
	return from, to, err
}

// Run prints the report. It fails when something is left for a person.
func (r *reconcileCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	from, to, err := r.period()
	if err != nil {
		return cli.Misuse(err)
	}
	var report payments.Reconciliation
	text, err := c.ask(ctx, http.MethodPost, "/operator/reconciliations", map[string]any{"from": from, "to": to, "settle": r.Settle}, &report)
	if err != nil {
		return err
	}
	if r.Format == "json" {
		err = indented(out, text)
	} else {
		err = errors.Join(writeReconciled(out.Stdout, "payments", report.Payments), writeReconciled(out.Stdout, "refunds", report.Refunds))
	}
	if err == nil && (report.Payments.Open() || report.Refunds.Open()) {
		err = errors.New("reconcile: some differences are for a person")
	}
	return err
}

// replayCommand applies a period's events.
type replayCommand struct{ periodFlags }

// Run prints what was missing.
func (r *replayCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	from, to, err := r.period()
	if err != nil {
		return cli.Misuse(err)
	}
	var replayed payments.Replayed
	if _, err := c.ask(ctx, http.MethodPost, "/operator/replays", map[string]any{"from": from, "to": to}, &replayed); err != nil {
		return err
	}
	fmt.Fprintf(out.Stdout, "%d events, %d of them had never been applied and are now\n", replayed.Events, replayed.Applied)
	return nil
}

// ones are the counts of a report that may be 1.
var ones = regexp.MustCompile(`(: |, )1 (record|difference|unknown)s`)

// writeReconciled writes a report as a table; its first line counts.
func writeReconciled(w io.Writer, what string, r reconcile.Report) error {
	var text bytes.Buffer
	if err := r.WriteText(&text); err != nil {
		return err
	}
	counts, table, _ := strings.Cut(text.String(), "\n")
	_, err := fmt.Fprintf(w, "%s, %s\n%s", what, ones.ReplaceAllString(counts, "${1}1 $2"), table)
	return err
}
