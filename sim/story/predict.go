package story

import (
	"slices"
	"time"
)

// prediction is the expected sequence of events in the main scenario, computed from the parameters
// alone.
type prediction struct {
	arrived   time.Duration // when the first request (A1) reaches the load balancer
	leaseEnd  time.Duration
	chargedAt time.Duration
	// settledAt is when the payment becomes SUCCEEDED, and settledBy the cause: "webhook" or
	// "resolver" (recovery).
	settledAt time.Duration
	settledBy string
	// expires is when the record of the payment's idempotency key expires.
	expires time.Duration
	// pspRequests counts the requests that the payment provider receives with the charge's
	// idempotency key.
	pspRequests int
	// sends are the times at which the relay sends the payment's event. stored are those of the
	// sends that the queue does not drop as duplicates.
	sends, stored []time.Duration
	credited      time.Duration
	// deliveries and alerts are the times of queue deliveries and push notifications.
	deliveries, alerts []time.Duration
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
		arrived:     p.Network,
		leaseEnd:    p.Network + p.Deadline,
		chargedAt:   p.Network + p.PSPLatency,
		pspRequests: 1,
	}
	q.expires = q.leaseEnd + p.KeyWindow
	q.settledAt, q.settledBy = p.WebhookAt, "webhook"
	if attempts := p.ResolveAt; attempts >= q.leaseEnd && attempts < p.WebhookAt {
		q.pspRequests = 2
		if done := attempts + 2*p.PSPLatency; done < p.WebhookAt {
			q.settledAt, q.settledBy = done, "resolver"
		}
	}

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
			if q.credited == 0 {
				q.credited = at
			}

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
	times := []time.Duration{p.WorkAt + p.Visibility, p.RelayLastAt}
	slices.Sort(times)
	for _, at := range times {
		for receive(at, false) {
		}
	}
}

// countUntil counts the times up to and including at.
func countUntil(times []time.Duration, at time.Duration) int64 {
	n := int64(0)
	for _, m := range times {
		if m <= at {
			n++
		}
	}
	return n
}

// duplicateResponse returns the expected response to the network's duplicate of the first request
// (A1′).
func (q prediction) duplicateResponse(p Params) string {
	if p.CopyAt < q.leaseEnd {
		return "409 in-progress"
	}
	return "202 PROCESSING"
}

// retryResponse returns the expected response to the retry that the phone sends after its timeout
// (A2).
func (q prediction) retryResponse(p Params) string {
	return q.responseAt(p.ClientTimeout + p.Network)
}

// responseAt returns the expected response to a retry that arrives at the given time.
func (q prediction) responseAt(at time.Duration) string {
	switch {
	case at >= q.settledAt:
		return "201 SUCCEEDED"
	case at > q.leaseEnd:
		return "202 PROCESSING"
	}
	return "409 in-progress"
}

// keyRetained reports whether the record of the payment's idempotency key is still valid at the
// given time. The expiry time is inclusive.
func (q prediction) keyRetained(at time.Duration) bool { return q.expires >= at }

// lateRetrySource returns which record should supply the response to the buyer's last retry (A3):
// the idempotency key's record while it holds the final response, otherwise the payment's ledger
// row.
func (q prediction) lateRetrySource(p Params) string {
	at := p.RetryAt + p.Network
	if q.settledBy == "resolver" && q.keyRetained(at) && at >= q.settledAt {
		return "key record"
	}
	return "ledger row"
}
