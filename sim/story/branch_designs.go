package story

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/sim"
	"github.com/retryproof/retryproof/sim/topic"
)

// design is an alternative to retryproof for handling a charge whose response is lost, such as a
// lock or two-phase commit. handle returns its request handler.
type design struct {
	approach, why string
	noRetry       bool
	handle        func(n *naive) func(server) error
	// double, keyed and records are the design's expected outcome. double means that the card is
	// charged twice, keyed that the retry is deduplicated, and records is the number of records in
	// the design's Kafka-like log, if it has one.
	double, keyed bool
	records       int
}

func designs() []design {
	return []design{
		{
			approach: "never retry",
			why:      "the card is charged but no order is created",
			noRetry:  true,
			handle: func(n *naive) func(server) error {
				return func(s server) error { return n.order(n.charge(s, "")) }
			},
		},
		{
			approach: "a lock around the call",
			why:      "the lock serialises the attempts, but the retry still charges again",
			double:   true,
			handle:   lockAround,
		},
		{
			approach: "two-phase commit",
			why:      "the PSP cannot vote; the ledger rolls back and a new transaction charges again",
			double:   true,
			handle:   twoPhases,
		},
		{
			approach: "a saga named after the client's key",
			why:      "the retry resumes the saga, whose step reuses its derived key",
			keyed:    true,
			handle:   sagaWithKeys,
		},
		{
			approach: "a saga, without keys",
			why:      "the timeout is treated as a failure and compensated; a new saga charges again",
			double:   true,
			handle:   sagaWithoutKeys,
		},
		{
			approach: "an exactly-once broker",
			why:      "the guarantee covers only the log; the HTTP retry charges again",
			double:   true,
			handle:   exactlyOnceLog,
			records:  1,
		},
	}
}

// order marks the order as created if err, the result of the charge, is nil. It returns err.
func (n *naive) order(err error) error {
	if err == nil {
		n.ordered = true
	}
	return err
}

// lockAround returns the handler of a design that locks the order while it calls the payment
// provider, without an idempotency key.
func lockAround(n *naive) func(server) error {
	held := false
	return func(s server) error {
		if held {
			return fmt.Errorf("order %s is locked", order)
		}
		held = true
		defer func() { held = false }()
		return n.order(n.charge(s, ""))
	}
}

// twoPhases returns the handler of a design that uses two-phase commit between the ledger, which
// can prepare and roll back, and the payment provider, which cannot.
func twoPhases(n *naive) func(server) error {
	transactions := 0
	return func(s server) error {
		transactions++
		// The ledger votes yes. A provider timeout is a missing vote, so the transaction
		// aborts.
		return n.order(n.charge(s, fmt.Sprintf("tx-%d-%s", transactions, entropy.Token(s.d.Rand)[:8])))
	}
}

// sagaWithKeys returns the handler of a saga whose ID and step keys are derived from the client's
// idempotency key, so that a retry resumes it.
func sagaWithKeys(n *naive) func(server) error {
	id := retrytype.DeriveScoped("saga", scopeK1)
	return func(s server) error {
		return n.saga(s, id, func(c saga.Call) error { return n.chargeAs(s, c.Key, string(id)) })
	}
}

// sagaWithoutKeys returns the handler of a saga with a random ID, so that a retry starts a new
// saga. It treats a timed-out charge as failed and therefore does not refund it.
func sagaWithoutKeys(n *naive) func(server) error {
	return func(s server) error {
		id := retrytype.ID("saga-" + entropy.Token(s.d.Rand)[:8])
		return n.saga(s, id, func(c saga.Call) error {
			if err := n.charge(s, c.Key); err != nil {
				return retrytype.Reject("timeout", "the charge timed out", err)
			}
			return nil
		})
	}
}

// saga runs a two-step order saga: reserve, then charge.
func (n *naive) saga(s server, id retrytype.ID, charge func(saga.Call) error) error {
	n.st.names.register(string(id), string(id))
	nothing := func(context.Context, saga.Call) ([]byte, error) { return nil, nil }
	r, err := saga.New(n.st.sagaClient(n.st.store, s.d), saga.Config{
		CallTimeout: n.st.p.Deadline,
		MinBackoff:  time.Millisecond,
	}, saga.Definition{
		Name: "order",
		Steps: []saga.Step{
			{Name: "reserve", Action: nothing, Cancel: nothing, CancelName: "release"},
			{
				Name: "charge",
				Action: func(_ context.Context, c saga.Call) ([]byte, error) {
					return nil, charge(c)
				},
				Cancel:     nothing,
				CancelName: "refund",
			},
		},
	})
	if err != nil {
		return err
	}

	rec, err := r.Start(background, saga.Start{ID: id, Name: "order", Input: []byte(order)})
	if err == nil {
		rec, err = r.Advance(background, id)
	}

	if err == nil && rec.State != saga.Completed {
		err = fmt.Errorf("the order saga did not complete; its state is %s", rec.State)
	}
	return n.order(err)
}

// exactlyOnceLog returns the handler of a design that charges without an idempotency key and then
// publishes the payment to a Kafka-like log that deduplicates producer retries.
func exactlyOnceLog(n *naive) func(server) error {
	log := topic.New(1, time.Minute)
	session := log.Open("")

	return func(s server) error {
		if err := n.charge(s, ""); err != nil {
			return err // nothing to publish
		}

		sequence, now := n.records, s.d.Clock.Now()
		for range 2 { // the producer retries once
			if _, err := log.Append(session, sequence, queue.Message{ID: order}, now); err != nil {
				return err
			}
		}

		records, _ := log.Read(0, 0, topic.ReadCommitted, now)
		n.records = len(records)
		return n.order(nil)
	}
}

// compareDesigns simulates a lost charge response under each alternative design, such as a lock or
// two-phase commit, and under the real payment service. It adds one row to a comparison table for
// each.
func compareDesigns(st *stage) {
	for _, w := range designs() {
		s := scenario{id: "six-ways " + w.approach, program: func(sub *stage) { w.run(sub, st) }}
		_, err := s.run(st.p)
		st.recordErr(err)
	}

	r, err := mainBranches()[0].run(st.p)
	st.recordErr(err)
	last := r.response("A3")
	st.variants = append(st.variants, Variant{
		Approach:     "this design",
		Charges:      r.Charges,
		ChargedTotal: r.ChargedTotal,
		LastResponse: last.summary(),
		Order:        last.BodyState == "SUCCEEDED",
		Why:          "the retry reuses its key, and every later hop derives its key from it",
	})
	st.baseline = &r
}

// run simulates one payment under this design, with the payment provider's first response lost, and
// adds the outcome to the table of compared designs in parent.
func (w design) run(st, parent *stage) {
	n, p := newNaive(st), st.p
	st.w.LoseReplies(sim.OpPSPCharge, 1)
	handle := w.handle(n)
	st.runAt(0, func() { n.pay("A1", n.servers[0], 0, handle) })
	st.runAt(p.ClientTimeout, func() {
		if w.noRetry {
			st.lastResponse = "it failed"
			return
		}
		n.pay("A2", n.servers[1], 0, handle)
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

	parent.variants = append(parent.variants, row)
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
func expectSixWays(p Params, r *Result, c *checks) {
	first := Seconds(p.Network + p.PSPLatency)
	for _, w := range designs() {
		row := r.variant(w.approach)
		want, at, summary := p.Amount, first.String(), "it failed"
		if w.keyed {
			summary = "201 SUCCEEDED"
		}

		if w.double {
			want, summary = 2*p.Amount, "201 SUCCEEDED"
			at += " " + Seconds(p.ClientTimeout+p.Network+p.PSPLatency).String()
		}

		c.given(w.approach+": charged", dollars(row.ChargedTotal), dollars(want))
		c.chosen(w.approach+": charged at", chargeTimes(row.Charges), at)
		c.given(w.approach+": last response",
			fmt.Sprintf("%s; order: %v", row.LastResponse, row.Order),
			fmt.Sprintf("%s; order: %v", summary, w.double || w.keyed))
		if w.records > 0 {
			c.chosen(w.approach+": records in the log", row.Records, w.records)
		}
	}

	row := r.variant("this design")
	c.given("this design: charged", dollars(row.ChargedTotal), dollars(p.Amount))
	c.chosen("this design: charged at", chargeTimes(row.Charges), first)
	c.chosen("this design: an order", row.Order, true)
}

func designBranches() []scenario {
	return []scenario{{
		id:     "six-ways",
		title:  "One lost response under six alternative designs and this one",
		lesson: "A retry is safe only if it carries the same key at every hop down to the PSP.",
		constraints: func(p Params) []constraint {
			return append(naiveConstraints(p), mainConstraints(p)...)
		},
		program: compareDesigns,
		expect:  expectSixWays,
	}}
}
