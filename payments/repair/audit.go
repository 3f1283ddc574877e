package repair

import (
	"context"
	"errors"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// AuditReport holds database-wide counts and sums for checking the service's accounting. For example,
// CreditSum must equal SucceededSum when no work is in flight. Sums are in minor units, across all
// currencies.
type AuditReport struct {
	// ByState counts payments by state. An idempotency key that was voided (permanently blocked)
	// before its payment request arrived counts as a VOID payment.
	ByState map[retrytype.State]int64 `json:"-"`
	// Credits and CreditSum are the number and sum of merchant credits for payments. Debits and
	// DebitSum are the same for refunds, as positive numbers.
	Credits   int64 `json:"credits"`
	CreditSum int64 `json:"credit_sum"`
	Debits    int64 `json:"debits"`
	DebitSum  int64 `json:"debit_sum"`
	// SucceededSum is the sum of the SUCCEEDED payments. Here and in ByState, a reversed payment
	// still counts, because its credit remains beside the adjustment that offsets it.
	SucceededSum int64 `json:"succeeded_sum"`
	// RefundsByState counts refunds by state, and RefundedSum is the sum of the SUCCEEDED ones.
	RefundsByState map[retrytype.State]int64 `json:"-"`
	RefundedSum    int64                     `json:"refunded_sum"`
	// RefundsReturned counts the SUCCEEDED refunds that the bank has returned since.
	RefundsReturned int64 `json:"refunds_returned"`

	// AdjustmentSum is the signed sum of all [payments.Adjustment] amounts (disputes, external refunds and
	// their reversals), and AdjustedSum is the sum of their postings to merchant accounts. The two
	// must be equal.
	AdjustmentSum, AdjustedSum int64 `json:"-"`

	// WrongRefunded counts the payments whose Refunded or Disputed field differs from the sum of their
	// refunds and [payments.Adjustment] rows (such as disputes), or on which this service refunded more than
	// was paid.
	WrongRefunded int64 `json:"wrong_reservations"`
	// WrongBalance counts accounts whose running balance differs from the sum of their postings.
	WrongBalance int64 `json:"wrong_balances"`

	// OutboxWaiting counts unsent events, and OutboxDeadLetters those that could not be sent.
	OutboxWaiting     int64 `json:"outbox_waiting"`
	OutboxDeadLetters int64 `json:"outbox_dead_letters"`
	// InboxDeadLetters counts the queue messages that could not be processed, plus the charges and
	// refunds that the processor reported and the database does not have.
	InboxDeadLetters int64 `json:"inbox_dead_letters"`
	// NotificationsPending, NotificationsSent and NotificationsRejected count the push notifications
	// to buyers in each state.
	NotificationsPending  int64 `json:"notifications_pending"`
	NotificationsSent     int64 `json:"notifications_sent"`
	NotificationsRejected int64 `json:"notifications_rejected"`
}

type auditor struct {
	db     store.DB
	client *retryproof.Client[*store.Tx]
	admin  *admin.Admin
}

// Audit scans the whole database and returns the counts and sums with which to check the service's
// accounting. It is meant for operators and tests.
func Audit(ctx context.Context, db store.DB) (AuditReport, error) {
	client, err := retryproof.New(store.Portable(db), retryproof.Config{Service: payments.ServiceName})
	if err != nil {
		return AuditReport{}, err
	}

	r := auditor{db: db, client: client, admin: admin.New(client)}
	report := AuditReport{ByState: map[retrytype.State]int64{}, RefundsByState: map[retrytype.State]int64{}}

	// Read each effect before its cause. A payment that is made meanwhile then looks unfinished, and
	// not like a credit without a payment, or a notification without a credit.
	for _, step := range []func(context.Context, *AuditReport) error{
		r.auditBacklog, r.auditJournal, r.auditAmounts, r.auditStates, r.auditMissingRecords,
	} {
		if err := step(ctx, &report); err != nil {
			return AuditReport{}, err
		}
	}
	return report, nil
}

// auditStates counts payments and refunds by state. It reads package retryproof's record of each
// request, because the payments and refunds tables show neither UNKNOWN outcomes nor idempotency
// keys that were voided before use.
func (r auditor) auditStates(ctx context.Context, report *AuditReport) error {
	counts := map[string]map[retrytype.State]int64{
		payments.OperationCharge: report.ByState,
		payments.OperationRefund: report.RefundsByState,
	}

	var readErr error
	err := r.admin.EachOperation(ctx, func(op admin.Request) bool {
		byState, ok := counts[op.Operation]
		if !ok {
			return true
		}
		if op.State == retrytype.StateFailed || op.State == retrytype.StateVoid {
			var row payments.Outcome
			row, readErr = payments.CurrentOutcome(ctx, r.db, op.Operation, op.ID)
			if row.State == retrytype.StateSucceeded { // a reconciliation has overruled the failure
				op.State = row.State
			}
		}
		byState[op.State]++
		return readErr == nil
	})
	return errors.Join(err, readErr)
}

// auditAmounts sums the payments, refunds and adjustments (such as disputes), and checks each
// payment's Refunded and Disputed fields against its refunds and adjustments.
func (r auditor) auditAmounts(ctx context.Context, report *AuditReport) error {
	reserved := map[retrytype.ID]int64{}
	err := payments.RefundsTable.Each(ctx, r.db, store.List{}, func(refund *payments.Refund) bool {
		reserved[refund.PaymentID] += refund.Reserved()
		if refund.State == retrytype.StateSucceeded {
			report.RefundedSum += refund.Amount
		}
		if refund.Reversed() {
			report.RefundsReturned++
		}
		return true
	})
	if err != nil {
		return err
	}

	// An adjustment that takes money from the merchant is negative, so subtracting it adds to a
	// sum.
	external, disputed := map[retrytype.ID]int64{}, map[retrytype.ID]int64{}
	err = payments.AdjustmentsTable.Each(ctx, r.db, store.List{}, func(adjustment *payments.Adjustment) bool {
		report.AdjustmentSum += adjustment.Amount
		switch {
		case adjustment.Type == payments.EventReversed:
			// A reversed payment is no longer SUCCEEDED, but it still counts toward SucceededSum,
			// because its credit remains in the ledger.
			report.SucceededSum -= adjustment.Amount
		case adjustment.IsDispute():
			disputed[adjustment.PaymentID] -= adjustment.Amount
		case adjustment.RefundID == "": // a refund made outside this service
			external[adjustment.PaymentID] -= adjustment.Amount
		}
		return true
	})
	if err != nil {
		return err
	}

	return payments.PaymentsTable.Each(ctx, r.db, store.List{}, func(p *payments.Payment) bool {
		if p.State == retrytype.StateSucceeded {
			report.SucceededSum += p.Amount
		}
		totalsMatch := p.Refunded == reserved[p.ID]+external[p.ID] && p.Disputed == disputed[p.ID]
		overRefunded := reserved[p.ID] > p.Amount
		if !totalsMatch || overRefunded {
			report.WrongRefunded++
		}
		return true
	})
}

// auditJournal totals the merchants' credits and debits in report, and counts the merchant balances that
// differ from their postings.
func (r auditor) auditJournal(ctx context.Context, report *AuditReport) error {
	type account struct{ name, currency string }
	balances := map[account]int64{}

	err := ledger.Each(ctx, r.db, func(p ledger.Posting) {
		if _, ok := payments.MerchantOf(p.Account); !ok {
			return
		}

		balances[account{p.Account, p.Currency}] += p.Amount
		switch {
		case strings.HasPrefix(p.Ref, payments.RefAdjustment+"_"):
			report.AdjustedSum += p.Amount
		case p.Amount < 0:
			report.Debits++
			report.DebitSum -= p.Amount
		case strings.HasPrefix(p.Ref, "pay_"):
			report.Credits++
			report.CreditSum += p.Amount
		}
	})
	if err != nil {
		return err
	}

	return ledger.EachBalance(ctx, r.db, func(p ledger.Posting) {
		if balances[account{p.Account, p.Currency}] != p.Amount {
			report.WrongBalance++
		}
	})
}

// auditBacklog adds the numbers of unsent events, dead letters and notifications to report.
func (r auditor) auditBacklog(ctx context.Context, report *AuditReport) error {
	stats, err := admin.New(r.client).Stats(ctx)
	if err != nil {
		return err
	}
	report.OutboxWaiting = stats.OutboxEvents
	report.OutboxDeadLetters = stats.OutboxDeadLetters
	report.InboxDeadLetters += stats.InboxDeadLetters
	return r.auditNotifications(ctx, report)
}

// auditNotifications counts the push notifications by state. Each is stored as an operation, so it
// scans all operations and skips those of other kinds.
func (r auditor) auditNotifications(ctx context.Context, report *AuditReport) error {
	reader := notify.NewReader(r.client, payments.ChannelPush)
	counts := map[notify.State]int64{}

	var readErr error
	err := r.admin.EachOperation(ctx, func(op admin.Request) bool {
		key, ok := reader.KeyOf(retrytype.Scope{Endpoint: op.Endpoint, Caller: op.Caller, Key: op.Key})
		if !ok {
			return true
		}

		var status *notify.Status
		status, readErr = reader.Get(ctx, key)
		if errors.Is(readErr, retryproof.ErrNotFound) { // it has been deleted since it was listed
			readErr = nil
		}
		if status != nil {
			counts[status.State]++
		}
		return readErr == nil
	})

	report.NotificationsPending = counts[notify.Pending]
	report.NotificationsSent = counts[notify.Sent]
	report.NotificationsRejected = counts[notify.Rejected]
	return errors.Join(err, readErr)
}

// auditMissingRecords adds to report.InboxDeadLetters the charges and refunds that the processor
// reported and the database does not have. Each of them is stored as a conflict.
func (r auditor) auditMissingRecords(ctx context.Context, report *AuditReport) error {
	for after := ""; ; {
		page, err := r.admin.Conflicts(ctx, admin.Filter{After: after})
		if err != nil {
			return err
		}
		for _, conflict := range page.Items {
			// A conflict about a queue has no operation either. Its ID is a phrase, such as "topic of mail".
			aboutQueue := strings.Contains(string(conflict.ID), " ")
			if conflict.Operation == "" && !aboutQueue { // the database has no such payment or refund
				report.InboxDeadLetters++
			}
		}
		if page.Next == "" {
			return nil
		}
		after = page.Next
	}
}
