package story

import (
	"slices"
	"time"
)

// paidAfter returns how long after the phone sends a payment request the server has the provider's
// response, if there are no faults.
func paidAfter(p Params) time.Duration { return p.Network + 2*p.PSPLatency }

// prediction is the expected sequence of events in the main scenario, computed from the parameters
// alone.
type prediction struct {
	// leaseEnd is when the deadline of the first request (A1) passes.
	leaseEnd time.Duration
	// settledAt is when the payment becomes SUCCEEDED, and settledBy the cause: "webhook" or
	// "resolver" (recovery).
	settledAt time.Duration
	settledBy string
	// webhook is the first delivery of the provider's webhook.
	webhook Webhook
	// expires is when the record of the payment's idempotency key expires.
	expires time.Duration
	// unknownAtRetry reports whether the phone's retry (A2) finds the payment UNKNOWN, before
	// recovery or the webhook has started to settle it.
	unknownAtRetry bool
	// pspRequests counts the requests that the payment provider receives with the charge's
	// idempotency key.
	pspRequests int
	// sends are the times at which the relay sends the payment's event. stored are those of the
	// sends that the queue does not drop as duplicates.
	sends, stored instants
	// workerCrashes reports whether the first worker finds a message, and so reaches its crash.
	workerCrashes bool
	// deliveries and alerts are the times of queue deliveries and push notifications.
	deliveries, alerts instants
}

// dedup describes how the queue treats a duplicate send.
type dedup int

// The queue deduplication behaviors that [predict] can assume.
const (
	byID     dedup = iota // the queue drops a duplicate with the same event ID
	never                 // the queue keeps a duplicate, in the original's FIFO message group
	newGroup              // the queue keeps a duplicate, in another FIFO message group
)

// predict computes the expected sequence of events in the main scenario. d is how the queue treats
// duplicates.
func predict(p Params, d dedup) prediction {
	q := prediction{
		leaseEnd:    p.Network + p.Deadline,
		pspRequests: 1,
	}
	q.expires = q.leaseEnd + p.KeyWindow
	retry := p.ClientTimeout + p.Network
	q.unknownAtRetry = retry > q.leaseEnd && retry < min(p.ResolveAt, p.WebhookAt)

	q.settledAt, q.settledBy = p.WebhookAt, "webhook"

	// Recovery calls the provider again if it runs after the lease has ended and before the webhook.
	if p.ResolveAt >= q.leaseEnd && p.ResolveAt < p.WebhookAt {
		q.pspRequests = 2
		if done := p.ResolveAt + 2*p.PSPLatency; done < p.WebhookAt {
			q.settledAt, q.settledBy = done, "resolver"
		}
	}

	q.webhook = Webhook{At: Seconds(p.WebhookAt), Result: choose(q.settledBy == "webhook", "moves", "late")}
	q.predictRelay(p, d)
	q.predictWorkers(p, d)
	return q
}

// predictRelay computes when the outbox relay sends the payment's event (q.sends), and which of those
// sends the queue stores (q.stored). The relay crashes after each of its first two sends, and deletes
// the outbox row after the third. A run sends nothing if the payment has not settled yet, or if the
// previous send's lease has not ended.
func (q *prediction) predictRelay(p Params, d dedup) {
	leased := time.Duration(-1) // when the last send's lease ends; there is none yet
	for _, at := range []time.Duration{p.RelayAt, p.RelayAgainAt, p.RelayLastAt} {
		if at < q.settledAt || leased >= at {
			continue
		}
		leased = at + p.RelayLease
		q.sends = append(q.sends, at)

		// The queue drops a send only if it deduplicates by event ID, and has stored the event within
		// its deduplication window.
		if n := len(q.stored); n == 0 || d != byID || at >= q.stored[n-1]+p.QueueWindow {
			q.stored = append(q.stored, at)
		}
	}
}

// predictWorkers computes when the queue should deliver the payment's event and when the buyer
// should get push notifications. The first worker crashes after sending a notification, so its
// message is redelivered after the visibility timeout. The second worker drains the queue then,
// and after the relay's last send.
func (q *prediction) predictWorkers(p Params, d dedup) {
	// early and late are the two times at which the second worker drains the queue.
	redelivery := p.WorkAt + p.Visibility
	early, late := min(redelivery, p.RelayLastAt), max(redelivery, p.RelayLastAt)
	q.workerCrashes = q.stored.countUntil(p.WorkAt) > 0
	if q.workerCrashes {
		q.deliveries = instants{p.WorkAt}
	}

	for i, ready := range q.stored {
		// The crashed worker's message (i == 0) is invisible until its redelivery. Until then, it also
		// blocks the later messages of its FIFO message group.
		if q.workerCrashes && (i == 0 || d != newGroup) {
			ready = max(ready, redelivery)
		}
		q.deliveries = append(q.deliveries, choose(ready <= early, early, late))
	}
	slices.Sort(q.deliveries)

	// The first delivery causes a push notification.
	q.alerts = slices.Clone(q.deliveries[:min(len(q.deliveries), 1)])
	if !q.workerCrashes {
		return
	}

	// The first worker crashed before it could record its push. The second worker therefore repeats
	// the push, the first time that it runs after the first worker's lease has ended.
	again := resendAt(p)
	for _, at := range q.deliveries {
		if at > pushLeaseEnd(p) {
			again = min(again, at)
		}
	}
	q.alerts = append(q.alerts, again)
}

// pushLeaseEnd returns when the first worker's lease on the notification ends, so that another worker
// may send it. The lease lasts 15 seconds, plus the margin for clock skew.
func pushLeaseEnd(p Params) time.Duration { return p.WorkAt + 15*time.Second + p.Margin }

// resendAt returns when the second worker looks for unsent notifications, without being prompted by a
// queue delivery. That step matters only if the event was redelivered while the crashed worker's lease
// still held the notification.
func resendAt(p Params) time.Duration { return max(p.WorkAt+p.Visibility, pushLeaseEnd(p)) + stepGap }

// notificationAt returns the expected state of the notification's record at the given time. There is
// no record before the first push. The record is SENT after the last push, and PENDING in between,
// because the first worker crashes before it can record its push.
func (q prediction) notificationAt(at time.Duration) string {
	switch q.alerts.countUntil(at) {
	case 0:
		return "none"
	case int64(len(q.alerts)):
		return "SENT"
	}
	return "PENDING"
}

// responseTo returns the expected response to a retry that the phone sends at the given time.
func (q prediction) responseTo(p Params, sent time.Duration) string {
	switch arrival := sent + p.Network; {
	case arrival >= q.settledAt:
		return "201 SUCCEEDED"
	case arrival > q.leaseEnd:
		return "202 PROCESSING"
	}
	return "409 in-progress"
}

// pendingRecord returns the idempotency key's record after the first request has timed out.
func (q prediction) pendingRecord() KeyRecord {
	return KeyRecord{State: keyComplete, Holds: holdsPending, ExpiresAt: Seconds(q.expires)}
}

// keyRetained reports whether the record of the payment's idempotency key is still valid at the
// given time. The expiry time is inclusive.
func (q prediction) keyRetained(at time.Duration) bool { return q.expires >= at }
