package serve

import "github.com/retryproof/retryproof/cmd/internal/server"

// promMetrics is the Prometheus registry behind /metrics. It implements payments.Metrics, through
// which the payment service increments its counters.
type promMetrics = server.Metrics

func newPromMetrics() *promMetrics {
	m := server.NewMetrics(metricHelp)
	for _, name := range fromZero { // increase() misses a series that first appears at 1
		m.Add(name, 0)
	}
	return m
}

// fromZero lists the unlabelled counters that are exported as 0 from startup. Otherwise Prometheus
// alerts would miss their first increment.
var fromZero = []string{
	"retryproof_unknown_alerts_total", "retryproof_psp_conflicts_total",
	"retryproof_duplicate_orders_total", "retryproof_unauthorized_total",
	"retryproof_overload_checks_total", "retryproof_rebuilt_total", "retryproof_card_testing_alerts_total",
}

// metricHelp holds each metric's help text. A test keeps it in sync with the metrics in use.
var metricHelp = map[string]string{
	"retryproof_arrivals_total":                  "Load balancer timestamps of when a request arrived (--arrival-header), by whether they were used or why they were ignored.",
	"retryproof_card_testing_alerts_total":       "Times that a merchant had 50 more declined than successful payments within minutes. The log names it.",
	"retryproof_comparison_age_seconds":          "Age of the last complete scan of the provider's records for charges and refunds that are missing from the database.",
	"retryproof_reconciliation_age_seconds":      "Time since the start of the oldest day not yet reconciled with the provider's records. It normally peaks at 25 hours.",
	"retryproof_consumer_lag_seconds":            "Longest time that a message received in the last 30 seconds waited in the queue.",
	"retryproof_overload_checks_total":           "Backlog checks (about one per second) that found the service overloaded and rejecting new payments.",
	"retryproof_region_disagreements":            "Configuration mismatches at the latest check: other Regions with a different database or settings.",
	"retryproof_duplicate_orders_total":          "Orders paid twice with different idempotency keys. Each needs operator review.",
	"retryproof_payments_total":                  "Steps in processing payments, by result, such as first attempt, replayed response, takeover of an expired attempt or unknown outcome.",
	"retryproof_inbox_messages_total":            "Queue messages handled by consumers, by result, such as applied, duplicate or failed.",
	"retryproof_notifications_total":             "Attempts to send a push notification, by result: sent, failed, rejected or skipped (such as one that is already sent or not yet due).",
	"retryproof_outbox_events_total":             "Outbox events that the relays tried to send to the queue, by result.",
	"retryproof_psp_conflicts_total":             "Payments and refunds for which the provider's records contradict the database. Each needs operator review.",
	"retryproof_psp_errors_total":                "Error responses of the card processor, other than declines, by code.",
	"retryproof_adjustments_total":               "Ledger adjustments, by type: disputes, refunds made directly at the payment provider, and reversals of disputes or refunds.",
	"retryproof_queue_bytes":                     "Bytes stored in the queue.",
	"retryproof_queue_messages":                  "Messages stored in the queue, including acknowledged ones that it still keeps to detect duplicates.",
	"retryproof_rebuilt_total":                   "Payments and refunds that the database had lost and that were rebuilt from the provider's records.",
	"retryproof_rate_limited_total":              "Requests rejected because the caller exceeded a limit such as --max-declines, by limit.",
	"retryproof_shop_webhooks_total":             "Steps in delivering webhooks to merchants, by result.",
	"retryproof_shop_webhook_oldest_age_seconds": "Age of the oldest webhook that its merchant has not acknowledged; 0 if there is none.",
	"retryproof_replayed_events_total":           "Events lost by the queue and later applied from the payment records.",
	"retryproof_refund_recovery_total":           "Steps in resolving refunds with an unknown outcome, by result, such as recovery_attempt, recovered or still_unknown.",
	"retryproof_refunds_total":                   "Steps in processing refunds, by result, such as first attempt, replayed response, takeover of an expired attempt or unknown outcome.",
	"retryproof_payment_recovery_total":          "Steps in resolving payments with an unknown outcome, by result, such as recovery_attempt, recovered or still_unknown.",
	"retryproof_totals_checkpoint_age_seconds":   "Time since the job that computes merchants' daily totals last saved a checkpoint. It also grows when there are no payments.",
	"retryproof_totals_differences_total":        "Merchants' daily totals that differed from a recount of the ledger and were corrected.",
	"retryproof_totals_events_total":             "Ledger postings that were not added to merchants' daily totals, by reason. Duplicates are dropped; a later recount of the ledger adds the others.",
	"retryproof_totals_lag_seconds":              "Age of the oldest ledger posting that is not yet included in merchants' saved daily totals; 0 if there is none.",
	"retryproof_unauthorized_total":              "Requests with a missing or unknown bearer token, or one whose role may not use the endpoint.",
	"retryproof_unknown_alerts_total":            "Payments and refunds that stayed UNKNOWN long enough to need manual resolution.",
	"retryproof_valkey_errors_total":             "Failed calls to Valkey, which caches responses (--keys). Payments continue without it.",
	"retryproof_webhooks_total":                  "Webhooks received from the payment provider, by result.",
}
