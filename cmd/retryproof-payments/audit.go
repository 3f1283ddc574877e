package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/drivers"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/retrytype"
)

// auditCommand checks that payments, ledger entries and notifications are consistent.
type auditCommand struct {
	Store string `type:"address" env:"RETRYPROOF_STORE" required:"" placeholder:"URL" help:"Database URL: postgres://…, mysql://…, dynamodb://REGION/TABLE or sqlite:PATH. Use file:PATH to read the URL from a file."`
	cli.FormatFlag
}

// auditReport is the output of the audit command. Sums are in minor units.
type auditReport struct {
	Payments struct {
		Pending   int64 `json:"pending"`
		Unknown   int64 `json:"unknown"`
		Succeeded int64 `json:"succeeded"`
		Failed    int64 `json:"failed"`
		Void      int64 `json:"void"`
	} `json:"payments"`
	repair.AuditReport
	Refunds     int64 `json:"refunds_succeeded"`
	RefundsOpen int64 `json:"refunds_open"`
	// Outstanding counts the ledger credits and debits not yet posted for SUCCEEDED payments and
	// refunds. The event that posts each one is either still on its way or was lost.
	Outstanding struct {
		Credits int64 `json:"credits"`
		Debits  int64 `json:"debits"`
	} `json:"outstanding"`
	Disagreements []string `json:"disagreements"`
}

// Run prints the counts and sums of payments, refunds, ledger entries and notifications. It returns
// an error if they disagree, unless the difference can be due to events still being processed.
func (c *auditCommand) Run(ctx context.Context, out cli.Output) error {
	if c.Store == "memory" {
		return cli.Misusef("--store memory is not persistent, so there is nothing to audit")
	}

	store, err := drivers.Store(ctx, c.Store, app.Tables(), open.RequireSchema)
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }()

	a, err := repair.Audit(ctx, store.DB)
	if err != nil {
		return fmt.Errorf("audit: %w", err)
	}

	r := report(a)
	if c.Format == "json" {
		err = out.JSON(r)
	} else {
		r.print(out)
	}
	if err == nil && len(r.Disagreements) > 0 {
		err = fmt.Errorf("audit: %s", strings.Join(r.Disagreements, "; "))
	}

	return err
}

// report builds the command's output from the totals in a, and lists those that contradict each
// other.
func report(a repair.AuditReport) auditReport {
	r := auditReport{
		AuditReport:   a,
		Refunds:       a.RefundsByState[retrytype.StateSucceeded],
		RefundsOpen:   a.RefundsByState[retrytype.StatePending] + a.RefundsByState[retrytype.StateUnknown],
		Disagreements: []string{},
	}

	r.Payments.Pending = a.ByState[retrytype.StatePending]
	r.Payments.Unknown = a.ByState[retrytype.StateUnknown]
	r.Payments.Succeeded = a.ByState[retrytype.StateSucceeded]
	r.Payments.Failed = a.ByState[retrytype.StateFailed]
	r.Payments.Void = a.ByState[retrytype.StateVoid]
	r.Outstanding.Credits = max(r.Payments.Succeeded-r.Credits, 0)
	r.Outstanding.Debits = max(r.Refunds-r.Debits, 0)
	disagree := func(when bool, format string, args ...any) {
		if when {
			r.Disagreements = append(r.Disagreements, fmt.Sprintf(format, args...))
		}
	}

	disagree(a.WrongBalance > 0, "%d account balances differ from the sum of their postings", a.WrongBalance)
	disagree(a.Credits > r.Payments.Succeeded, "the ledger has %d credits for %d succeeded payments; expected at most one each",
		a.Credits, r.Payments.Succeeded)

	// The sums are compared only if no event or notification is still waiting to be processed.
	quiet := a.OutboxWaiting == 0 && a.OutboxDeadLetters == 0 && a.InboxDeadLetters == 0 &&
		a.NotificationsPending == 0
	disagree(quiet && a.CreditSum > a.SucceededSum, "merchants were credited more than buyers paid: %d credited, %d charged", a.CreditSum, a.SucceededSum)
	disagree(a.WrongRefunded > 0, "%d payments have a refunded amount that is not the sum of their refunds",
		a.WrongRefunded)

	disagree(a.Debits > r.Refunds, "the ledger has %d debits for %d succeeded refunds; expected at most one each", a.Debits, r.Refunds)
	disagree(quiet && a.DebitSum > a.RefundedSum, "merchants were debited more than buyers got back: %d debited, %d refunded", a.DebitSum, a.RefundedSum)

	// There may be fewer notifications than ledger entries, because notifications expire, and a shop's
	// payments have none. Only more notifications than entries is an error. A returned refund has a second
	// notification, whose entry is an adjustment.
	intents := a.NotificationsPending + a.NotificationsSent + a.NotificationsRejected
	disagree(intents > a.Credits+a.Debits+a.RefundsReturned,
		"%d notifications for %d credits, %d debits and %d returned refunds; expected at most one each",
		intents, a.Credits, a.Debits, a.RefundsReturned)

	return r
}

func (r auditReport) print(out cli.Output) {
	rows := []struct {
		name  string
		value int64
	}{
		{"payments PENDING", r.Payments.Pending},
		{"payments UNKNOWN", r.Payments.Unknown},
		{"payments SUCCEEDED", r.Payments.Succeeded},
		{"payments FAILED", r.Payments.Failed},
		{"payments VOID", r.Payments.Void},
		{"amount paid, minor currency units", r.SucceededSum},
		{"credits", r.Credits},
		{"credit total, minor currency units", r.CreditSum},
		{"refunds SUCCEEDED", r.Refunds},
		{"refunds returned by the bank", r.RefundsReturned},
		{"refunds unresolved", r.RefundsOpen},
		{"refund total, minor currency units", r.RefundedSum},
		{"debits", r.Debits},
		{"debit total, minor currency units", r.DebitSum},
		{"payments with a wrong refunded sum", r.WrongRefunded},
		{"incorrect balances", r.WrongBalance},
		{"events waiting", r.OutboxWaiting},
		{"outbox dead letters", r.OutboxDeadLetters},
		{"inbox dead letters + lost records", r.InboxDeadLetters},
		{"notifications pending", r.NotificationsPending},
		{"notifications sent", r.NotificationsSent},
		{"notifications rejected", r.NotificationsRejected},
	}

	for _, row := range rows {
		fmt.Fprintf(out.Stdout, "%-34s %12d\n", row.name, row.value)
	}

	fmt.Fprint(out.Stdout, r.outstanding("credit", r.Outstanding.Credits),
		r.outstanding("debit", r.Outstanding.Debits))
	for _, d := range r.Disagreements {
		fmt.Fprintln(out.Stdout, "MISMATCH:", d)
	}
}

// outstanding returns the report line for n entries that are missing from the ledger, or "" if n is
// 0. name is "credit" or "debit". The line lists where the entries' unprocessed events may be, such
// as in the outbox.
func (r auditReport) outstanding(name string, n int64) string {
	if n == 0 {
		return ""
	}

	places := ""
	if r.OutboxWaiting > 0 {
		places = "in the outbox, "
	}
	if r.OutboxDeadLetters > 0 {
		places += "dead-lettered by the outbox relay, "
	}
	if r.InboxDeadLetters > 0 {
		places += "dead-lettered by a consumer, "
	}

	if n == 1 {
		return fmt.Sprintf("1 %s outstanding (not in the ledger): its event is %sin the queue, or was lost\n", name, places)
	}

	return fmt.Sprintf("%d %ss outstanding (not in the ledger): their events are %sin the queue, or were lost\n",
		n, name, places)
}
