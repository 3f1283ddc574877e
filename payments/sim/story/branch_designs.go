package story

import (
	"context"
	"fmt"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/sim"
	"github.com/retryproof/retryproof/payments/sim/topic"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
)

// design is an alternative to retryproof for handling a charge whose response is lost, such as a
// lock or two-phase commit. handle is its request handler.
type design struct {
	approach, why string
	noRetry       bool
	handle        func(*naive, server) error
	// double and records are the design's expected outcome. double means that the card is charged
	// twice, and records is the number of records in the design's Kafka-like log, if it has one.
	double  bool
	records int
}

var designs = []design{
	{
		approach: "never retry",
		why:      "the card is charged but no order is created",
		noRetry:  true,
		handle:   (*naive).chargeWithoutKey,
	},
	{
		approach: "a lock around the call",
		why:      "the lock serialises the attempts, but the retry still charges again",
		double:   true,
		handle:   (*naive).lockAround,
	},
	{
		approach: "two-phase commit",
		why:      "the PSP cannot vote; the ledger rolls back and a new transaction charges again",
		double:   true,
		handle:   (*naive).twoPhases,
	},
	{
		approach: "a saga named after the client's key",
		why:      "the retry resumes the saga, whose step reuses its derived key",
		handle:   (*naive).sagaWithKeys,
	},
	{
		approach: "a saga, without keys",
		why:      "the timeout is treated as a failure and compensated; a new saga charges again",
		double:   true,
		handle:   (*naive).sagaWithoutKeys,
	},
	{
		approach: "an exactly-once broker",
		why:      "the guarantee covers only the log; the HTTP retry charges again",
		double:   true,
		handle:   (*naive).exactlyOnceLog,
		records:  1,
	},
}

// lockAround locks the order while it calls the payment provider, without an idempotency key.
func (n *naive) lockAround(s server) error {
	if n.locked {
		return fmt.Errorf("order %s is locked", order)
	}
	n.locked = true
	defer func() { n.locked = false }()
	return n.chargeWithoutKey(s)
}

// twoPhases uses two-phase commit between the ledger, which can prepare and roll back, and the
// payment provider, which cannot. The ledger votes yes. A provider timeout is a missing vote, so
// the transaction aborts, and a retry is a new transaction with a new ID.
func (n *naive) twoPhases(s server) error { return n.charge(s, s.randomID("tx")) }

// sagaWithKeys runs a saga whose ID and step keys are derived from the client's idempotency key, so
// that a retry resumes it.
func (n *naive) sagaWithKeys(s server) error {
	id := retrytype.Derive("saga", scopeK1.Endpoint, scopeK1.Caller, string(scopeK1.Key))
	return n.saga(s, id, func(key string) error { return n.chargeAs(s, key, string(id)) })
}

// sagaWithoutKeys runs a saga with a random ID, so that a retry starts a new saga. It treats a
// timed-out charge as failed and therefore does not refund it.
func (n *naive) sagaWithoutKeys(s server) error {
	return n.saga(s, retrytype.ID(s.randomID("saga")), func(key string) error {
		if err := n.charge(s, key); err != nil {
			return &retryproof.Failure{Code: "timeout", Message: "the charge timed out"}
		}
		return nil
	})
}

// saga runs a two-step order saga: reserve, then charge.
func (n *naive) saga(s server, id retrytype.ID, charge func(key string) error) error {
	nothing := func(context.Context, string, booking) (string, error) { return "", nil }
	pay := func(_ context.Context, key string, _ booking) (string, error) { return "", charge(key) }
	r := n.defineSaga(n.sagaClient(n.store, s.d), "order",
		n.sagaStep(string(id), "reserve", nothing).Undo(n.sagaStep(string(id), "release", nothing)),
		n.sagaStep(string(id), "charge", pay),
	)

	state := r.advance(retrytype.Scope{Key: retrytype.Key(id)})
	if state != saga.Completed {
		return fmt.Errorf("the order saga did not complete; its state is %s", state)
	}
	return nil
}

// exactlyOnceLog charges without an idempotency key and then publishes the payment to a Kafka-like
// log that deduplicates producer retries.
func (n *naive) exactlyOnceLog(s server) error {
	if err := n.chargeWithoutKey(s); err != nil {
		return err // nothing to publish
	}

	now := s.d.Clock.Now()
	for range 2 { // the producer retries once
		if _, err := n.log.Append(n.session, n.records, queue.Message{ID: order}, now); err != nil {
			return err
		}
	}

	const partition, offset = 0, 0 // the log has one partition
	records, _ := n.log.Read(partition, offset, topic.ReadCommitted, now)
	n.records = len(records)
	return nil
}

// compareDesigns simulates a lost charge response under each alternative design, such as a lock or
// two-phase commit, and under the real payment service. It adds one row to a comparison table for
// each.
func compareDesigns(st *stage) {
	for _, w := range designs {
		s := scenario{program: func(sub *stage) { st.variants = append(st.variants, w.run(sub)) }}
		_, err := s.run(st.p)
		st.recordErr(err)
	}

	st.runVariant(mainBranch, "this design",
		"the retry reuses its key, and every later hop derives its key from it")
}

// run simulates one payment under this design, with the payment provider's first response lost.
func (w design) run(st *stage) Variant {
	n := newNaive(st)
	st.w.LoseReplies(sim.OpPSPCharge, 1)
	st.runAt(0, func() { n.pay("A1", n.servers[0], 0, w.handle) })
	st.runAt(st.p.ClientTimeout, func() {
		if w.noRetry {
			st.lastResponse = "it failed"
			return
		}
		n.pay("A2", n.servers[1], 0, w.handle)
	})
	n.finish()

	row := Variant{
		Approach:     w.approach,
		Charges:      st.charges(),
		LastResponse: st.lastResponse,
		Order:        n.ordered,
		Why:          w.why,
		Records:      n.records,
	}
	for i, c := range row.Charges {
		row.Charges[i].Key = plainKey(c.Key)
		row.ChargedTotal += c.Amount
	}

	return row
}

// plainKey returns an idempotency key for display, with its random suffix replaced by "(random)".
func plainKey(key string) string {
	if word, _, random := strings.Cut(key, "-"); random {
		return word + " (random)"
	}
	return key
}

// expectSixWays checks the comparison of six alternative designs, such as a lock or two-phase
// commit, with the real payment service: what each one charged, and its last response to the phone.
func expectSixWays(p Params, r *Result) {
	first := Seconds(p.Network + p.PSPLatency)
	for _, w := range designs {
		row := r.variant(w.approach)
		want, at := p.Amount, first.String()
		if w.double {
			want *= 2
			at += " " + Seconds(p.ClientTimeout+p.Network+p.PSPLatency).String()
		}

		r.check(w.approach+": charged", dollars(row.ChargedTotal), dollars(want))
		r.check(w.approach+": charged at", chargeTimes(row.Charges), at)
		r.check(w.approach+": last response",
			fmt.Sprintf("%s; order: %v", row.LastResponse, row.Order),
			choose(w.noRetry, "it failed; order: false", "201 SUCCEEDED; order: true"))
		if w.records > 0 {
			r.check(w.approach+": records in the log", row.Records, w.records)
		}
	}

	row := r.variant("this design")
	r.check("this design: charged", dollars(row.ChargedTotal), dollars(p.Amount))
	r.check("this design: charged at", chargeTimes(row.Charges), first)
	r.check("this design: an order", row.Order, true)
}

var designBranches = []scenario{{
	id:     "six-ways",
	title:  "One lost response under six alternative designs and this one",
	lesson: "A retry is safe only if it carries the same key at every hop down to the PSP.",
	constraints: func(p Params) []constraint {
		return append(naiveConstraints(p), mainConstraints(p)...)
	},
	program:  compareDesigns,
	measures: []measure{chargedByDesign},
	expect:   expectSixWays,
}}
