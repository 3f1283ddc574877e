package sim

import (
	"math/rand/v2"
	"time"
)

// Habits configures client behavior that stresses the safeguards. A correct system tolerates all
// of it. The zero value is a well-behaved buyer.
type Habits struct {
	// SameOrders gives all buyers the same order IDs, merchant and amount, as in a subscription.
	SameOrders bool
	// Edit is the probability that a buyer changes the amount but not the key when retrying.
	Edit float64
	// PayAgain is the probability that a buyer retries with a new key after a decline.
	PayAgain float64
	// Late is the probability that a buyer without a final response retries after the key expires.
	Late float64
	// ComeBack is the probability that such a late retry is sent even after a final response.
	ComeBack float64
	// Hurry is the probability that a buyer's timeout is only 1 to 3 s.
	Hurry float64
	// Ask is the probability that a buyer checks a key's status. AskFirst is the probability
	// of a check before the first attempt.
	Ask, AskFirst float64
	// Believe is the probability that a buyer stops when a request is reported as not executed.
	Believe float64
	// Trust makes all buyers rely on the server's deadline; see [Buyer].
	Trust bool
	// Refund is the probability that a buyer requests refunds. The pattern defaults to a random one.
	Refund    float64
	Refunding Refunding
	// Pause is the longest delay between attempts. Defaults to 2 s.
	Pause time.Duration
}

// tempt draws the conditions other than per-call faults: client behavior, clock skew beyond the
// configured margin, and a processor that expires keys during the run.
func (p *Plan) tempt(r *rand.Rand) {
	p.Habits = Habits{SameOrders: r.IntN(3) == 0, Late: 0.25, ComeBack: 0.25, Pause: 2 * time.Second}
	if r.IntN(3) == 0 {
		p.Habits.Pause = 15 * time.Second
	}
	if r.IntN(3) == 0 {
		p.edit()
	}
	if r.IntN(2) == 0 {
		p.Habits.PayAgain = 1
	}

	if r.IntN(5) == 0 {
		p.Chaos.Skew = time.Second + time.Duration(r.IntN(4000))*time.Millisecond
	}
	if r.IntN(4) == 0 {
		p.forgetKeys(100*time.Second + time.Duration(r.IntN(100))*time.Second)
	}
	if r.IntN(6) == 0 {
		p.Silence = Silence{
			From: time.Duration(r.IntN(20000)) * time.Millisecond,
			For:  time.Duration(5+r.IntN(200)) * time.Second,
		}
	}
	if r.IntN(6) == 0 {
		p.hearWebhooksOnly()
	}

	p.Habits.Hurry = 0.2
	if r.IntN(2) == 0 {
		p.Habits.Ask, p.Habits.AskFirst = 0.7, 0.1
	}
	if r.IntN(2) == 0 {
		p.Habits.Refund = 0.7
	}
	p.Operator = r.IntN(3) == 0
	p.Config.AlertAfter = 4
	if r.IntN(6) == 0 {
		p.trust()
	}
	p.Habits.Believe = 0.3
	if p.Config.ResolveUnknownOnly {
		// Recovery skips PENDING operations in this mode, so buyers have to retry them.
		p.Habits.Late, p.Habits.Refund, p.Habits.Believe = 1, 0, 0
	}
}

// Silence is a period in which the processor executes requests but its responses and webhooks do
// not arrive. It can outlast the fault phase. The zero value is no partition.
type Silence struct {
	From, For time.Duration
	// WebhooksHeard exempts webhooks.
	WebhooksHeard bool
}

// unheard reports whether the processor is currently partitioned.
func (w *World) unheard() bool {
	s := w.options.Silence
	return w.now >= s.From && w.now < s.From+s.For
}

// edit makes buyers change amounts. A buyer who gets a 422 stops retrying, so recovery has to
// handle PENDING payments too.
func (p *Plan) edit() {
	p.Habits.Edit, p.Config.ResolveUnknownOnly = 0.5, false
}

// forgetKeys sets the processor's key retention and configures the service to match. The margin
// covers a pause, a slow or duplicated request, and twice the clock skew.
func (o *Options) forgetKeys(after time.Duration) {
	o.KeyMemory, o.Config.PSPWindow, o.Config.PSPWindowMargin = after, after, time.Minute
}

// trustAfter is how long a buyer waits before assuming that a request can no longer start. It
// covers the 5 s deadline, up to 4.6 s before the arrival stamp, commit latency and clock skew.
const trustAfter = 13 * time.Second

// trust makes buyers rely on the server's deadline and removes the faults that make this unsafe:
// pauses, late commits and corrupted arrival stamps.
func (p *Plan) trust() {
	p.Habits.Trust = true
	c := &p.Chaos
	c.Pause, c.Late, c.Stamp = 0, 0, 0
	c.MaxSlow, c.Skew = min(c.MaxSlow, 500*time.Millisecond), min(c.Skew, 100*time.Millisecond)
}

// hearWebhooksOnly drops processor responses for a minute but delivers webhooks, some of them late,
// so that webhooks race with recovery.
func (p *Plan) hearWebhooksOnly() {
	p.Silence = Silence{For: time.Minute, WebhooksHeard: true}
	p.Chaos.WebhookOdd, p.Habits.Pause = 1, 15*time.Second
}
