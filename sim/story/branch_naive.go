package story

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/sim"
)

// errPSPTimeout reports that the payment provider did not respond before the deadline. Only the
// simplified designs that are compared with the payment service return it.
var errPSPTimeout = errors.New("the payment provider timed out")

// server is a simulated API server that calls the payment provider directly. It runs one of the
// simplified designs that are compared with the payment service.
type server struct {
	name string
	p    *sim.Process
	d    payments.Deps
}

// naive is the harness for the simplified designs that are compared with the payment service, such
// as charging without an idempotency key. It simulates two servers, the payment provider and a
// phone.
type naive struct {
	st      *stage
	servers []server
	// ordered reports whether the design under test created the buyer's order.
	ordered bool
	// records is the number of records in the Kafka-like log of the "exactly-once broker" design.
	records int
	// calls is the number of charge requests that were sent without a key.
	calls int
}

// throwawayKey starts the key of a charge that the story shows as having none. The Stripe adapter
// requires a key, and one that is never used again has the same effect as none.
const throwawayKey = "throwaway-"

func newNaive(st *stage) *naive {
	n := &naive{st: st}
	for _, name := range []string{"api-1", "api-2"} {
		p, d := st.w.AddProcess(name)
		n.servers = append(n.servers, server{name, p, d})
	}

	if st.p.Opening > 0 {
		st.creditMerchant(st.store, "equity:opening", "opening", st.p.Opening)
	}
	return n
}

// charge makes server s charge the card at the payment provider, within the request deadline. key
// is the charge's idempotency key, or "" for none.
func (n *naive) charge(s server, key string) error {
	return n.chargeAs(s, key, "order-"+order+"-"+entropy.Token(s.d.Rand)[:8])
}

// chargeAs charges the card like [naive.charge], but labels the charge with the given order
// reference instead of a random one.
func (n *naive) chargeAs(s server, key, reference string) error {
	if key == "" {
		n.calls++
		key = fmt.Sprint(throwawayKey, n.calls)
	}

	ctx, cancel := s.d.Clock.WithTimeout(context.Background(), n.st.p.Deadline)
	defer cancel()
	c, err := s.d.PSP.Charge(ctx, psp.ChargeRequest{
		Key:       key,
		Reference: reference,
		Amount:    n.st.p.Amount,
		Currency:  currency,
		Method:    method,
	})
	if err != nil {
		return errPSPTimeout
	}

	if c.State != psp.Succeeded {
		return fmt.Errorf("the charge did not succeed; the provider reports state %s", c.State)
	}
	return nil
}

// pay sends a payment request from the buyer's phone to server s, which runs handle after the
// network latency plus an extra delay of wait.
func (n *naive) pay(tag string, s server, wait time.Duration, handle func(server) error) {
	st, sent := n.st, n.st.w.Now()
	st.addLine("phone", tag, "tap",
		fmt.Sprintf("sends %s: order %s, %s, without a key", tag, order, dollars(st.p.Amount)))
	st.w.Go(s.p, st.p.Network+wait, func() {
		a := Response{
			Request:   tag,
			At:        Seconds(sent),
			Status:    201,
			BodyState: "SUCCEEDED",
			From:      "charge",
		}
		if err := handle(s); err != nil {
			a.Status, a.BodyState, a.From = 504, "", ""
			a.Code = "timeout"
		}

		if wait > 0 {
			a.At = st.now()
		}

		a.Lost = a.Status == 504 || st.w.Now()+st.p.Network > sent+st.p.ClientTimeout
		st.recordResponse(s.name, step{}, a, "")
	})
}

// finish runs the simulation until all requests have completed.
func (n *naive) finish() {
	n.st.runUntil(n.st.w.Now() + max(n.st.p.QueuedUntil+n.st.p.HandOver, n.st.p.ClientTimeout) +
		n.st.p.Deadline + 5*time.Second)
}

// runNaive simulates a payment without idempotency keys. The first request is delayed until after
// the buyer has paid again, so the card is charged twice.
func runNaive(st *stage) {
	n, p := newNaive(st), st.p
	pay := func(s server) error { return n.order(n.charge(s, "")) }
	wait := p.QueuedUntil - p.Network + p.HandOver
	st.runAt(0, func() {
		st.w.After(p.Network, func() {
			st.addLine("api-1", "A1", "wait",
				"A1 waits in the queue until "+Seconds(p.QueuedUntil).String())
		})
		n.pay("A1", n.servers[0], wait, pay)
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
		st.addLine("phone", "ask", "ask", "times out on A1 and checks its status: "+ask.summary())
		if !n.ordered {
			n.pay("B1", n.servers[1], 0, pay)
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
		{
			2*p.PSPLatency < p.Deadline,
			"2·psp_latency < deadline: the payment provider must respond before the deadline",
		},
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

func naiveBranches() []scenario {
	return []scenario{{
		id:    "naive",
		title: "No idempotency keys, and an original delayed past its retry",
		lesson: "Every component behaves reasonably, but without a key none can detect " +
			"that both requests are the same payment.",
		constraints: naiveConstraints,
		program:     runNaive,
		expect:      expectNaive,
	}}
}

// expectNaive checks the number and times of the charges in the scenario without idempotency keys.
func expectNaive(p Params, r *Result, c *checks) {
	late := p.QueuedUntil + p.HandOver
	charges := []Charge{{At: Seconds(late + p.PSPLatency), Amount: p.Amount}}
	again := false
	if received := late + 2*p.PSPLatency + p.Network; received > p.ClientTimeout {
		again = late+2*p.PSPLatency > p.ClientTimeout
		want := "404 not-found"
		if !again {
			want = "200 SUCCEEDED"
		}
		c.given("response to the status check", r.response("ask"),
			want+" at "+Seconds(p.ClientTimeout).String())
	}

	if again {
		charges = append(charges,
			Charge{At: Seconds(p.ClientTimeout + p.Network + p.PSPLatency), Amount: p.Amount})
		c.chosen("B1, the second attempt", r.response("B1"),
			fmt.Sprintf("201 SUCCEEDED at %s", Seconds(p.ClientTimeout)))
	}

	c.given("charges", chargeList(r.Charges), chargeList(sortCharges(charges)))
	c.given("total charged", dollars(r.ChargedTotal), dollars(p.Amount*int64(len(charges))))
	c.chosen("A1, from the queue", r.response("A1"),
		fmt.Sprintf("201 SUCCEEDED at %s", Seconds(late+2*p.PSPLatency)))
}
