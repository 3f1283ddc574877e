package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/payments"
)

// auditCommand counts what must agree in a store.
type auditCommand struct {
	Store string `type:"address" env:"RETRYPROOF_STORE" help:"postgres://…, dynamodb://REGION/TABLE or sqlite:PATH, or file:PATH of a file with the URL." required:"" placeholder:"URL"`
	cli.FormatFlag
}

// auditReport is the audit as it is printed.
type auditReport struct {
	Payments struct {
		Pending   int64 `json:"pending"`
		Unknown   int64 `json:"unknown"`
		Succeeded int64 `json:"succeeded"`
		Failed    int64 `json:"failed"`
		Void      int64 `json:"void"`
	} `json:"payments"`
	SucceededSum          int64 `json:"succeeded_sum"`
	Credits               int64 `json:"credits"`
	CreditSum             int64 `json:"credit_sum"`
	Refunds               int64 `json:"refunds_succeeded"`
	RefundsOpen           int64 `json:"refunds_open"`
	RefundedSum           int64 `json:"refunded_sum"`
	Debits                int64 `json:"debits"`
	DebitSum              int64 `json:"debit_sum"`
	WrongRefunded         int64 `json:"wrong_reservations"`
	Unbalanced            int64 `json:"unbalanced_entries"`
	WrongBalances         int64 `json:"wrong_balances"`
	OutboxWaiting         int64 `json:"outbox_waiting"`
	OutboxDeadLetters     int64 `json:"outbox_dead_letters"`
	InboxDeadLetters      int64 `json:"messages_parked"`
	NotificationsPending  int64 `json:"notifications_pending"`
	NotificationsSent     int64 `json:"notifications_sent"`
	NotificationsRejected int64 `json:"notifications_refused"`
	ClaimsInProgress      int64 `json:"claims_in_progress"`
	// Outstanding are the credits and debits that SUCCEEDED payments and refunds still
	// lack. Work in flight explains them, and so does a lost event.
	Outstanding struct {
		Credits int64 `json:"credits"`
		Debits  int64 `json:"debits"`
	} `json:"outstanding"`
	Disagreements []string `json:"disagreements"`
}

// Run prints the counts; it fails when they disagree in a way that no work in
// flight explains.
func (c *auditCommand) Run(ctx context.Context, out cli.Output) error {
	if c.Store == "memory" {
		return cli.Misusef("--store memory ends with its process: nothing to audit")
	}
	if err := open.CheckSQLiteFile(c.Store); err != nil {
		return err
	}
	store, err := open.Store(ctx, c.Store, payments.Tables(), open.RefuseLacking)
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }()
	a, err := payments.In(store.DB).Ledger.Audit(ctx)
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

func report(a payments.Audit) auditReport {
	r := auditReport{SucceededSum: a.SucceededSum, Credits: a.Credits, CreditSum: a.CreditSum, Unbalanced: a.Unbalanced,
		Refunds: a.RefundsByState[effect.Succeeded], RefundsOpen: a.RefundsByState[effect.Pending] + a.RefundsByState[effect.Unknown],
		RefundedSum: a.RefundedSum, Debits: a.Debits, DebitSum: a.DebitSum, WrongRefunded: a.WrongRefunded,
		WrongBalances: a.WrongBalance, OutboxWaiting: a.OutboxWaiting, OutboxDeadLetters: a.OutboxDeadLetters, InboxDeadLetters: a.InboxDeadLetters,
		NotificationsPending: a.NotificationsPending, NotificationsSent: a.NotificationsSent, NotificationsRejected: a.NotificationsRejected, ClaimsInProgress: a.ClaimsInProgress, Disagreements: []string{}}
	r.Payments.Pending, r.Payments.Unknown = a.ByState[effect.Pending], a.ByState[effect.Unknown]
	r.Payments.Succeeded, r.Payments.Failed, r.Payments.Void = a.ByState[effect.Succeeded], a.ByState[effect.Failed], a.ByState[effect.Void]
	r.Outstanding.Credits, r.Outstanding.Debits = max(r.Payments.Succeeded-r.Credits, 0), max(r.Refunds-r.Debits, 0)
	disagree := func(when bool, format string, args ...any) {
		if when {
			r.Disagreements = append(r.Disagreements, fmt.Sprintf(format, args...))
		}
	}
	disagree(a.Unbalanced > 0, "%d entries do not sum to 0", a.Unbalanced)
	disagree(a.WrongBalance > 0, "%d balances are not the sum of their postings", a.WrongBalance)
	disagree(a.Credits > r.Payments.Succeeded, "%d credits for %d succeeded payments", a.Credits, r.Payments.Succeeded)
	quiet := a.OutboxWaiting == 0 && a.OutboxDeadLetters == 0 && a.InboxDeadLetters == 0 && a.NotificationsPending == 0
	disagree(quiet && a.CreditSum > a.SucceededSum, "%d credited, %d charged", a.CreditSum, a.SucceededSum)
	disagree(a.WrongRefunded > 0, "%d payments whose refunded amount is not the sum of their refunds", a.WrongRefunded)
	disagree(a.Debits > r.Refunds, "%d debits for %d succeeded refunds", a.Debits, r.Refunds)
	disagree(quiet && a.DebitSum > a.RefundedSum, "%d debited, %d refunded", a.DebitSum, a.RefundedSum)
	intents := a.NotificationsPending + a.NotificationsSent + a.NotificationsRejected
	disagree(intents != a.Credits+a.Debits, "%d notifications for %d credits and %d debits", intents, a.Credits, a.Debits)
	return r
}

func (r auditReport) print(out cli.Output) {
	rows := []struct {
		name  string
		value int64
	}{
		{"payments PENDING", r.Payments.Pending}, {"payments UNKNOWN", r.Payments.Unknown}, {"payments SUCCEEDED", r.Payments.Succeeded},
		{"payments FAILED", r.Payments.Failed}, {"payments VOID", r.Payments.Void}, {"sum of SUCCEEDED, minor units", r.SucceededSum},
		{"credits", r.Credits}, {"sum of credits, minor units", r.CreditSum}, {"refunds SUCCEEDED", r.Refunds}, {"refunds without an outcome", r.RefundsOpen}, {"sum of refunds, minor units", r.RefundedSum},
		{"debits", r.Debits}, {"sum of debits, minor units", r.DebitSum}, {"payments with a wrong refunded sum", r.WrongRefunded},
		{"entries that do not sum to 0", r.Unbalanced},
		{"balances that are not their sum", r.WrongBalances}, {"events waiting", r.OutboxWaiting}, {"events parked", r.OutboxDeadLetters}, {"messages parked", r.InboxDeadLetters},
		{"notifications pending", r.NotificationsPending}, {"notifications sent", r.NotificationsSent}, {"notifications refused", r.NotificationsRejected},
		{"claims in progress", r.ClaimsInProgress},
	}
	for _, row := range rows {
		fmt.Fprintf(out.Stdout, "%-34s %12d\n", row.name, row.value)
	}
	fmt.Fprint(out.Stdout, r.outstanding("credit", r.Outstanding.Credits), r.outstanding("debit", r.Outstanding.Debits))
	for _, d := range r.Disagreements {
		fmt.Fprintln(out.Stdout, "DISAGREES:", d)
	}
}

// outstanding is the line that says where the event of a missing credit or debit may be.
func (r auditReport) outstanding(name string, n int64) string {
	if n == 0 {
		return ""
	}
	places := ""
	if r.OutboxWaiting > 0 {
		places = "waiting here, "
	}
	if r.OutboxDeadLetters > 0 {
		places += "parked here, "
	}
	if r.InboxDeadLetters > 0 {
		places += "parked by a worker, "
	}
	if n == 1 {
		return fmt.Sprintf("1 %s outstanding: its event is %sin the queue, or was lost\n", name, places)
	}
	return fmt.Sprintf("%d %ss outstanding: their events are %sin the queue, or were lost\n", n, name, places)
}
