package sim

import "reflect"

// Counts records how often each fault and recovery path occurred. A zero count over many seeds is
// a gap in coverage.
type Counts struct {
	Crashes         int `json:"crashes"`
	Pauses          int `json:"pauses"`
	Takeovers       int `json:"takeovers"`
	Fenced          int `json:"fenced_writes"`
	LostCommits     int `json:"lost_commits"`
	Rejections      int `json:"refusals"`
	Redelivered     int `json:"redeliveries"`
	Replays         int `json:"replays"`
	Resolved        int `json:"resolved"`
	Webhooks        int `json:"webhooks"`
	Duplicates      int `json:"copies"`
	LostReplies     int `json:"lost_replies"`
	InboxDuplicates int `json:"inbox_repeats"`
	Declines        int `json:"declines"`

	// Unprovable counts payments and refunds that correctly stayed UNKNOWN and raised an alert. The
	// payment processor has no record of them, and replays an error for their idempotency key or
	// has expired the key.
	Unprovable int `json:"unprovable"`
	// Queued counts requests delayed by the load balancer, and TooLate those rejected because their
	// deadline passed during the delay.
	Queued  int `json:"queued"`
	TooLate int `json:"too_late"`
	// StampsIgnored counts requests whose arrival timestamp from the load balancer was missing,
	// malformed, in the future or untrusted.
	StampsIgnored int `json:"stamps_ignored"`
	// StatusChecks counts queries for the status of an idempotency key, Voids the unused keys that
	// those queries voided, and VoidedKeyUses the later requests that used a voided key.
	StatusChecks  int `json:"questions"`
	Voids         int `json:"voids"`
	VoidedKeyUses int `json:"void_met"`
	// Refunds counts refunds made by the processor, RefundsResolved those settled by recovery, and
	// RefundsRejected those rejected for exceeding the remaining amount.
	Refunds         int `json:"refunds"`
	RefundsResolved int `json:"refunds_resolved"`
	RefundsRejected int `json:"refunds_refused"`
	// Challenges counts 3-D Secure challenges. EarlyCancels counts the cancellations that were
	// accepted before the payment's outcome was known.
	Challenges   int `json:"challenges"`
	EarlyCancels int `json:"early_cancels"`
	// Adjustments counts the disputes and other changes made at the payment processor that were
	// posted to the ledger. Reconciled counts those that were posted by a reconciliation run.
	Adjustments int `json:"adjustments"`
	Reconciled  int `json:"adjustments_reconciled"`
	// Resolutions counts an operator's manual resolutions, and LateResolutions those that arrived after
	// the operation was already final. RejectedResolutions lacked evidence, or came too early.
	Resolutions         int `json:"verdicts"`
	LateResolutions     int `json:"verdicts_moved"`
	RejectedResolutions int `json:"verdicts_rejected"`
	// LateNotifications counts the attempts at a notification after its first.
	LateNotifications int `json:"late_notices"`
	// LogDuplicates counts resent batches that the Kafka-like log dropped as duplicates by their
	// sequence number.
	LogDuplicates int `json:"log_repeats"`
	// RegionsFailed counts failures of the first (primary) Region.
	RegionsFailed int `json:"regions_failed"`
	// Restores counts restores of the database from a backup.
	Restores int `json:"restores"`
	// Shutdowns counts the graceful stops of App.Run.
	Shutdowns int `json:"shutdowns"`
	// Moves counts attempts to move a merchant to another Region.
	Moves int `json:"merchant_moves"`
}

// Add adds another run's counts.
func (c *Counts) Add(o Counts) {
	sum, more := reflect.ValueOf(c).Elem(), reflect.ValueOf(o)
	for i := range sum.NumField() {
		sum.Field(i).SetInt(sum.Field(i).Int() + more.Field(i).Int())
	}
}

// Missing returns the names of the counts that are zero: the faults and recovery paths that no
// simulation exercised.
func (c Counts) Missing() []string {
	var out []string
	for field, count := range reflect.ValueOf(c).Fields() {
		if count.IsZero() {
			out = append(out, field.Name)
		}
	}
	return out
}

// metrics copies the payment service's metrics into Counts.
type metrics struct{ w *World }

// Add counts the metrics that show that a recovery path was taken, and ignores the others. labels
// alternates names and values, so labels[1] is the first value, such as "takeover".
func (m *metrics) Add(name string, _ float64, labels ...string) {
	c := &m.w.counts
	if len(labels) < 2 {
		return
	}
	if name == "retryproof_adjustments_total" {
		c.Adjustments++
	}
	switch name + " " + labels[1] {
	case "retryproof_payments_total takeover":
		c.Takeovers++
	case "retryproof_payments_total fenced":
		c.Fenced++
	case "retryproof_payments_total replay":
		c.Replays++
	case "retryproof_payment_recovery_total recovered":
		c.Resolved++
	case "retryproof_webhooks_total applied":
		c.Webhooks++
	case "retryproof_inbox_messages_total duplicate":
		c.InboxDuplicates++
	case "retryproof_payments_total too_late":
		c.TooLate++
	case "retryproof_payments_total voided":
		c.Voids++
	case "retryproof_refund_recovery_total recovered":
		c.RefundsResolved++
	}
}
