package story

import (
	"slices"
	"time"
)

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
	if attempts := p.ResolveAt; attempts >= q.leaseEnd && attempts < p.WebhookAt {
		q.pspRequests = 2
		if done := attempts + 2*p.PSPLatency; done < p.WebhookAt {
			q.settledAt, q.settledBy = done, "resolver"
		}
	}

	q.webhook = Webhook{Seconds(p.WebhookAt), choose(q.settledBy == "webhook", "moves", "late")}
	q.predictRelay(p, d)
	q.predictWorkers(p, d)
	return q
}

// predictRelay models a relay that crashes after each of its first two sends and deletes the
// outbox row after the third.
func (q *prediction) predictRelay(p Params, d dedup) {
	leased := time.Duration(-1)
	for _, at := range []time.Duration{p.RelayAt, p.RelayAgainAt, p.RelayLastAt} {
		if at < q.settledAt || leased >= at {
			continue
		}
		leased = at + p.RelayLease
		q.sends = append(q.sends, at)
		if n := len(q.stored); n == 0 || d != byID || at >= q.stored[n-1]+p.QueueWindow {
			q.stored = append(q.stored, at)
		}
	}
}

// predictWorkers computes when the queue should deliver the payment's event and when the buyer
// should get push notifications. The first worker crashes after sending a notification, so its
// message is redelivered after the visibility timeout. The second worker drains the queue.
func (q *prediction) predictWorkers(p Params, d dedup) {
	type message struct {
		sent, until time.Duration
		done        bool
	}
	var line []*message
	for _, at := range q.stored {
		line = append(line, &message{sent: at})
	}

	marked := false
	receive := func(at time.Duration, crashes bool) bool {
		for i, m := range line {
			head := d == newGroup ||
				!slices.ContainsFunc(line[:i], func(o *message) bool { return !o.done })
			if m.done || m.sent > at || m.until > at || !head {
				continue
			}

			q.deliveries = append(q.deliveries, at)
			if !marked {
				q.alerts = append(q.alerts, at)
			}

			if crashes && !marked {
				m.until = at + p.Visibility
				return true
			}

			m.done, marked = true, true
			return true
		}

		return false
	}
	receive(p.WorkAt, true)
	times := instants{p.WorkAt + p.Visibility, p.RelayLastAt}
	slices.Sort(times)
	for _, at := range times {
		for receive(at, false) {
		}
	}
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
