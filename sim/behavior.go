package sim

import (
	"math/rand/v2"
	"time"
)

// Behavior configures client behavior that stresses the safeguards. A correct system tolerates all
// of it. The zero value is a well-behaved buyer.
type Behavior struct {
	// SameOrders gives all buyers the same order IDs, merchant and amount, as in a subscription.
	SameOrders bool
	// Edit is the probability that a buyer changes the amount but not the key when retrying.
	Edit float64
	// PayAgain is the probability that a buyer retries with a new key after a decline.
	PayAgain float64
	// Late is the probability that a buyer without a final response retries after the key expires.
	Late float64
	// Restore is the probability that such a late retry is sent even after a final response.
	Restore float64
	// ShortTimeout is the probability that a buyer's timeout is only 1 to 3 s.
	ShortTimeout float64
	// CheckStatus is the probability that a buyer checks a key's status. CheckStatusFirst is the probability
	// of a check before the first attempt.
	CheckStatus, CheckStatusFirst float64
	// TrustNotDone is the probability that a buyer stops when a request is reported as not executed.
	TrustNotDone float64
	// TrustDeadline makes all buyers rely on the server's deadline; see [Buyer].
	TrustDeadline bool
	// Refund is the probability that a buyer requests refunds. The pattern defaults to a random one.
	Refund    float64
	Refunding Refunding
	// Challenge is the probability that a payment requires 3-D Secure, and CancelEarly that its buyer
	// cancels it while it is unresolved.
	Challenge, CancelEarly float64
	// Adjust is the probability that a charge is disputed or refunded in the processor's dashboard.
	Adjust float64
	// Pause is the longest delay between attempts. Defaults to 2 s.
	Pause time.Duration
}

// drawConditions draws the conditions other than per-call faults: client behavior, clock skew beyond the
// configured margin, and a processor that expires keys during the run.
func (p *Plan) drawConditions(r *rand.Rand) {
	p.Behavior = Behavior{SameOrders: r.IntN(3) == 0, Late: 0.25, Restore: 0.25, Pause: 2 * time.Second}
	if r.IntN(3) == 0 {
		p.Behavior.Pause = 15 * time.Second
	}
	if r.IntN(3) == 0 {
		p.edit()
	}
	if r.IntN(2) == 0 {
		p.Behavior.PayAgain = 1
	}

	if r.IntN(5) == 0 {
		p.Chaos.Skew = time.Second + time.Duration(r.IntN(4000))*time.Millisecond
	}
	if r.IntN(4) == 0 {
		p.expireProcessorKeys(100*time.Second + time.Duration(r.IntN(100))*time.Second)
	}
	if r.IntN(6) == 0 {
		p.Partition = Partition{
			From: time.Duration(r.IntN(20000)) * time.Millisecond,
			For:  time.Duration(5+r.IntN(200)) * time.Second,
		}
	}
	if r.IntN(6) == 0 {
		p.deliverWebhooksOnly()
	}

	p.Behavior.ShortTimeout = 0.2
	if r.IntN(2) == 0 {
		p.Behavior.CheckStatus, p.Behavior.CheckStatusFirst = 0.7, 0.1
	}
	if r.IntN(2) == 0 {
		p.Behavior.Refund = 0.7
	}
	p.Operator = r.IntN(3) == 0
	p.Config.AlertAfter = 4
	if r.IntN(6) == 0 {
		p.trustDeadline()
	}
	p.Behavior.TrustNotDone = 0.3
	p.ListRecords = p.Seed%2 == 0
	if p.Config.ResolveUnknownOnly {
		// Recovery skips PENDING operations in this mode, so buyers have to retry them.
		p.Behavior.Late, p.Behavior.Refund, p.Behavior.TrustNotDone = 1, 0, 0
	}
}

// Partition is a period in which the processor executes requests but its responses and webhooks do
// not arrive. It can outlast the fault phase. The zero value is no partition.
type Partition struct {
	From, For time.Duration
	// DeliverWebhooks exempts webhooks.
	DeliverWebhooks bool
}

// partitioned reports whether the processor is currently partitioned.
func (w *World) partitioned() bool {
	s := w.options.Partition
	return w.now >= s.From && w.now < s.From+s.For
}

// edit makes buyers change amounts. A buyer who gets a 422 stops retrying, so recovery has to
// handle PENDING payments too.
func (p *Plan) edit() {
	p.Behavior.Edit, p.Config.ResolveUnknownOnly = 0.5, false
}

// expireProcessorKeys sets the processor's key retention and configures the service to match. The margin
// covers a pause, a slow or duplicated request, and twice the clock skew.
func (o *Options) expireProcessorKeys(after time.Duration) {
	o.KeyRetention, o.Config.PSPWindow, o.Config.PSPWindowMargin = after, after, time.Minute
}

// trustAfter is how long a buyer waits before assuming that a request can no longer start. It
// covers the 5 s deadline, up to 4.6 s before the arrival stamp, commit latency and clock skew.
const trustAfter = 13 * time.Second

// trustDeadline makes buyers rely on the server's deadline and removes the faults that make this unsafe:
// pauses, late commits and corrupted arrival stamps.
func (p *Plan) trustDeadline() {
	p.Behavior.TrustDeadline = true
	c := &p.Chaos
	c.Pause, c.Late, c.Stamp = 0, 0, 0
	c.MaxSlow, c.Skew = min(c.MaxSlow, 500*time.Millisecond), min(c.Skew, 100*time.Millisecond)
}

// deliverWebhooksOnly drops processor responses for a minute but delivers webhooks, some of them late,
// so that webhooks race with recovery.
func (p *Plan) deliverWebhooksOnly() {
	p.Partition = Partition{For: time.Minute, DeliverWebhooks: true}
	p.Chaos.WebhookFault, p.Behavior.Pause = 1, 15*time.Second
}
