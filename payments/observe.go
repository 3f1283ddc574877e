package payments

import "github.com/retryproof/retryproof"

// observer turns each [retryproof.Observation], such as a replayed request or a sent event, into
// metrics and into the per-payment counters of GET /payments/{id}/hops.
type observer struct{ *System }

// Observe implements [retryproof.Observer]: it counts o in the metrics and in its payment's
// diagnostic counters.
func (s observer) Observe(o retryproof.Observation) {
	switch o.Component {
	case "operation":
		s.observeOperation(o)
	case "outbox":
		s.readiness.observeSend(o.Event)
		s.deps.Metrics.Add("retryproof_outbox_events_total", 1, "result", o.Event)
		s.countHop(paymentOf(o.ID), hopRelay, sendCounters[o.Event])
	case "inbox":
		s.deps.Metrics.Add("retryproof_inbox_messages_total", 1, "result", o.Event)
		if o.Event != "late" { // a late delivery has already been counted
			s.countHop(paymentOf(o.ID), hopQueue, "deliveries")
			s.countHop(paymentOf(o.ID), hopWorker, workerCounters[o.Event])
		}
	case "notify":
		s.deps.Metrics.Add("retryproof_notifications_total", 1, "result", o.Event)
		s.countHop(paymentOf(o.ID), hopPush, sendCounters[o.Event])
	case "webhook":
		s.deps.Metrics.Add("retryproof_shop_webhooks_total", 1, "result", o.Event)
	}
}

// These tables translate the event names of a [retryproof.Observation], such as "replay",
// into the names of the per-payment counters shown by GET /payments/{id}/hops.
var (
	requestCounters = map[string]struct{ hop, counter string }{
		"first":       {hopAPI, "first requests"},
		"replay":      {hopAPI, "retries served"},
		"pending":     {hopAPI, "retries served"},
		"in_progress": {hopAPI, "retries served"},
		"mismatch":    {hopAPI, "mismatches rejected"},
		"takeover":    {hopAPI, "takeovers"},
		"fenced":      {hopLedger, "late writes fenced"},
		"unknown":     {hopPSP, "unknown outcomes"},
	}
	sendCounters = map[string]string{
		"sent":     "sends",
		"failed":   "failed sends",
		"skipped":  "duplicates dropped",
		"rejected": "rejected",
	}
	workerCounters = map[string]string{
		"applied":   "credits",
		"duplicate": "duplicates dropped",
	}
)

func (s *System) observeOperation(o retryproof.Observation) {
	payment := retryproof.ID(o.ID)
	requests, recoveries := "retryproof_payments_total", "retryproof_payment_recovery_total"
	if o.Name == operationRefund {
		payment = "" // refunds have no hop table
		requests, recoveries = "retryproof_refunds_total", "retryproof_refund_recovery_total"
	}

	switch o.Event {
	case "conflict":
		s.deps.Metrics.Add("retryproof_psp_conflicts_total", 1)
	case "stuck":
		s.deps.Metrics.Add("retryproof_unknown_alerts_total", 1)
	case "recovery_attempt", "recovered", "still_unknown", "superseded", "resolved":
		s.deps.Metrics.Add(recoveries, 1, "result", o.Event)
		s.countHop(payment, hopRecovery, o.Event)
	default:
		s.deps.Metrics.Add(requests, 1, "result", o.Event)
		c := requestCounters[o.Event]
		s.countHop(payment, c.hop, c.counter)
	}
}

func (s *System) observeWindow(event string, _ error) {
	s.deps.Metrics.Add("retryproof_order_window_total", 1, "result", event)
}
