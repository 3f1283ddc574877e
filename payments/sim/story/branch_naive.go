package story

import (
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/sim"
	"github.com/retryproof/retryproof/payments/sim/topic"
)

// errPSPTimeout reports that the payment provider did not respond before the deadline. Only the
// simplified designs that are compared with the payment service return it.
var errPSPTimeout = errors.New("the payment provider timed out")

// server is a simulated API server that calls the payment provider directly. It runs one of the
// simplified designs that are compared with the payment service.
type server struct {
	p *sim.Process
	d payments.Deps
}

func (s server) randomID(prefix string) string { return prefix + "-" + entropy.Token(s.d.Rand)[:8] }

// naive is the harness for the simplified designs that are compared with the payment service, such
// as charging without an idempotency key. It simulates two servers, the payment provider and a
// phone.
type naive struct {
	*stage
	servers []server
	// ordered reports whether the design under test created the buyer's order.
	ordered bool
	// locked reports whether a server of the "lock around the call" design holds the lock.
	locked bool
	// log and session are the Kafka-like log and the producer of the "exactly-once broker" design,
	// and records is the number of records in that log.
	log     *topic.Topic
	session topic.Session
	records int
	// calls is the number of charge requests that were sent without a key.
	calls int
}

// throwawayKey starts the key of a charge that the story shows as having none. The Stripe adapter
// requires a key, and one that is never used again has the same effect as none.
const throwawayKey = "throwaway-"

// newNaive starts two servers for a simplified design, and gives the merchant its opening balance.
func newNaive(st *stage) *naive {
	n := &naive{stage: st, log: topic.New(1, time.Minute)}
	n.session = n.log.Open("")
	for _, name := range []string{"api-1", "api-2"} {
		p, d := st.w.AddProcess(name)
		n.servers = append(n.servers, server{p, d})
	}

	if st.p.Opening > 0 {
		st.creditMerchant(st.store, "equity:opening", "opening", st.p.Opening)
	}
	return n
}

// charge makes server s charge the card at the payment provider, within the request deadline. key
// is the charge's idempotency key, or "" for none.
func (n *naive) charge(s server, key string) error {
	return n.chargeAs(s, key, s.randomID("order-"+order))
}

func (n *naive) chargeWithoutKey(s server) error { return n.charge(s, "") }

// chargeAs charges the card like [naive.charge], but labels the charge with the given order
// reference instead of a random one.
func (n *naive) chargeAs(s server, key, reference string) error {
	if key == "" {
		n.calls++
		key = fmt.Sprint(throwawayKey, n.calls)
	}

	ctx, cancel := s.d.Clock.WithTimeout(background, n.p.Deadline)
	defer cancel()
	c, err := s.d.PSP.Charge(ctx, n.chargeRequest(key, reference))
	if err != nil {
		return errPSPTimeout
	}

	if c.State != psp.Succeeded {
		return fmt.Errorf("the charge did not succeed; the provider reports state %s", c.State)
	}
	return nil
}

// chargeRequest returns the provider request for the scenario's payment.
func (st *stage) chargeRequest(key, reference string) psp.ChargeRequest {
	return psp.ChargeRequest{
		Key:       key,
		Reference: reference,
		Amount:    st.p.Amount,
		Currency:  currency,
		Method:    method,
	}
}

// pay sends a payment request from the buyer's phone to server s, which runs handle after the
// network latency plus an extra delay of wait. The order is created if handle returns nil.
func (n *naive) pay(tag string, s server, wait time.Duration, handle func(*naive, server) error) {
	what := fmt.Sprintf("sends %s: order %s, %s, without a key", tag, order, dollars(n.p.Amount))
	n.call(request{tag: tag, queued: wait}, s.p, what, func(a *Response) {
		if err := handle(n, s); err != nil {
			a.Status, a.Code, a.Lost = 504, "timeout", true
		} else {
			a.Status, a.BodyState, a.From = 201, "SUCCEEDED", fromCharge
			n.ordered = true
		}

		if wait > 0 {
			a.At = n.now()
		}
	})
}

// finish runs the simulation until all requests have completed.
func (n *naive) finish() {
	n.runUntil(n.w.Now() + max(n.p.QueuedUntil+n.p.HandOver, n.p.ClientTimeout) +
		n.p.Deadline + 5*time.Second)
}

// runNaive simulates a payment without idempotency keys. The first request is delayed until after
// the buyer has paid again, so the card is charged twice.
func runNaive(st *stage) {
	n, p := newNaive(st), st.p
	wait := p.QueuedUntil - p.Network + p.HandOver
	st.runAt(0, func() {
		st.recordWait()
		n.pay("A1", n.servers[0], wait, (*naive).chargeWithoutKey)
	})
	st.runAt(p.ClientTimeout, func() {
		if st.lastResponse != "nothing" {
			return // the response arrived in time
		}
		ask := Response{Request: "ask", At: Seconds(p.ClientTimeout), Status: 404, Code: "not-found"}
		if n.ordered {
			ask.Status, ask.Code, ask.BodyState = 200, "", "SUCCEEDED"
		}
		st.responses = append(st.responses, ask)
		st.addLine("phone", "ask", "ask", "times out on A1 and checks its status: %s", ask.summary())
		if !n.ordered {
			n.pay("B1", n.servers[1], 0, (*naive).chargeWithoutKey)
		}
	})
	n.finish()
}

// naiveConstraints require parameters under which the server times out before the phone does.
func naiveConstraints(p Params) []constraint {
	return []constraint{
		{
			p.QueuedUntil > p.Network,
			"network < queued_until: a request cannot leave the server's queue before it arrives",
		},
		providerInTime(p),
		{
			p.Network+p.Deadline < p.ClientTimeout,
			"network + deadline < client_timeout: the server must time out before the phone",
		},
		{
			p.QueuedUntil+p.HandOver+2*p.PSPLatency+p.Network != p.ClientTimeout,
			"queued_until + hand_over + 2·psp_latency + network ≠ client_timeout: " +
				"simultaneous events have no defined order",
		},
	}
}

var naiveBranches = []scenario{{
	id:    "naive",
	alias: "retry-without-key",
	title: "No idempotency keys, and an original delayed past its retry",
	lesson: "Every component behaves reasonably, but without a key none can detect " +
		"that both requests are the same payment, and the status check has no key to void.",
	constraints: naiveConstraints,
	program:     runNaive,
	fixedBy:     "D-void",
	expect:      expectNaive,
}}

// expectNaive checks the number and times of the charges in the scenario without idempotency keys.
func expectNaive(p Params, r *Result) {
	// The delayed first request (A1) charges the card at charged, and creates the order at ordered. If
	// there is no order yet when the phone times out, the buyer pays again (B1).
	charged := p.QueuedUntil + p.HandOver + p.PSPLatency
	ordered := charged + p.PSPLatency
	again := ordered > p.ClientTimeout

	// The phone checks the order's status only if A1's response has not arrived in time.
	if ordered+p.Network > p.ClientTimeout {
		r.expectResponse("response to the status check", "ask",
			choose(again, "404 not-found", "200 SUCCEEDED"), p.ClientTimeout)
	}

	charges := []Charge{charge(p, "", charged)}
	if again {
		charges = append(charges, charge(p, "", p.ClientTimeout+p.Network+p.PSPLatency))
		r.expectResponse("B1, the second attempt", "B1", "201 SUCCEEDED", p.ClientTimeout)
	}

	r.expectCharges(charges...)
	r.expectTotal(p, len(charges))
	r.expectResponse("A1, from the queue", "A1", "201 SUCCEEDED", ordered)
}
