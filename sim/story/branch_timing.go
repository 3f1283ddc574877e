package story

import (
	"fmt"
	"sort"
	"strings"
	"time"

	"github.com/retryproof/retryproof/patterns/deadline"
)

// deadlinePolicy is one way for a server to reject a request that has waited too long, such as a
// deadline counted from the load balancer's timestamp.
type deadlinePolicy struct {
	approach string
	// wait returns the longest time that a request can be queued before the server records its
	// arrival time, from which its deadline is counted.
	wait  func(Params) time.Duration
	world environment
	// stopped reports whether the policy rejects the phone's first payment request, which the
	// scenario delays in a queue.
	stopped func(Params) bool
}

func deadlinePolicies() []deadlinePolicy {
	return []deadlinePolicy{
		{"stamped by the load balancer", func(p Params) time.Duration { return p.Network },
			environment{twoKeys: true}, tooLate},
		{"stamped by the handler", func(p Params) time.Duration { return p.QueuedUntil - p.Network },
			environment{twoKeys: true, unstamped: true}, func(Params) bool { return false }},
		{"stamped by the handler, with load shedding", func(p Params) time.Duration {
			return p.ShedAfter
		},
			environment{twoKeys: true, unstamped: true, sheds: true}, func(p Params) bool {
				return p.QueuedUntil-p.Network >= p.ShedAfter
			}},
	}
}

// timeoutInequality formats "deadline + wait < client timeout" with its values and whether it
// holds. wait is how long a request can be queued before its deadline starts. To test
// deadline.CheckTimeouts too, it prints the largest timeout which that function rejects in place of
// the sum.
func timeoutInequality(p Params, wait time.Duration) string {
	fails := func(timeout time.Duration) bool {
		return deadline.CheckTimeouts(p.Deadline, wait, 0, timeout) != nil
	}
	sum := sort.Search(8*maxSeconds*1e6, func(micros int) bool {
		return !fails(time.Duration(micros+1) * time.Microsecond)
	})
	return inequality(Seconds(time.Duration(sum)*time.Microsecond).String(), "<",
		Seconds(p.ClientTimeout).String(), !fails(p.ClientTimeout))
}

func inequality(left, relation, right string, holds bool) string {
	return fmt.Sprintf("%s %s %s %s", left, relation, right,
		choose(holds, "holds", "fails"))
}

// runVariant runs scenario s, one of several designs being compared, in a separate simulation and
// adds its outcome to st.variants. approach names the design, and why explains its outcome.
func (st *stage) runVariant(s scenario, approach, why string) Result {
	r, err := s.run(st.p)
	st.recordErr(err)
	summary := "nothing"
	for _, a := range r.Responses {
		if !a.Lost && a.Status/100 == 2 {
			summary = a.summary()
		}
	}

	st.variants = append(st.variants, Variant{
		Approach:     approach,
		Charges:      r.Charges,
		ChargedTotal: r.ChargedTotal,
		LastResponse: summary,
		Order:        r.ChargedTotal > 0,
		Why:          why,
	})
	return r
}

// compareDeadlines compares the ways in which a server can reject a request that has waited too
// long. For each of deadlinePolicies, it runs a scenario that delays a payment request in a queue.
func compareDeadlines(st *stage) {
	for i, w := range deadlinePolicies() {
		r := st.runVariant(scenario{
			id:    "formula-2 " + w.approach,
			world: func(Params) environment { return w.world },
			steps: func(p Params) []step { return lateSteps(p, doGet) },
		}, w.approach,
			timeoutInequality(st.p, w.wait(st.p)))
		if i == 0 {
			st.baseline = &r
		}
	}
}

// guard describes one way to detect a retried payment. approach names the database record that
// detects it, memory is how long that record is kept, and id is the scenario that uses it.
type guard struct {
	id, approach string
	memory       time.Duration
}

// guardsOf returns the two ways of detecting a retried payment that a scenario compares: by the
// payment's permanent row, and by the expiring record of its idempotency key.
func guardsOf(p Params) []guard {
	return []guard{
		{"main", "the durable row is the guard", deadline.Forever},
		{"X", "the key record is the guard", p.KeyWindow},
	}
}

// retentionInequality formats "memory ≥ horizon" with its values and whether it holds. memory is
// how long an idempotency key is kept, and horizon how late a retry can arrive. To test
// deadline.CheckRetention too, it prints the longest horizon which that function accepts in place
// of memory.
func retentionInequality(memory, horizon time.Duration) string {
	left := "forever"
	if memory != deadline.Forever {
		past := sort.Search(2*maxSeconds*1e6, func(micros int) bool {
			return deadline.CheckRetention(memory, time.Duration(micros+1)*time.Microsecond) != nil
		})
		left = Seconds(time.Duration(past) * time.Microsecond).String()
	}
	return inequality(left, "≥", Seconds(horizon).String(), deadline.CheckRetention(memory, horizon) == nil)
}

func compareRetention(st *stage) {
	for _, g := range guardsOf(st.p) {
		s, err := find(g.id)
		if err != nil {
			st.recordErr(err)
			return
		}
		r := st.runVariant(s, g.approach, retentionInequality(g.memory, st.p.RetryAt))
		if g.id == "main" {
			st.baseline = &r
		}
	}
}

func formulaBranches() []scenario {
	return []scenario{{
		id:    "formula-2",
		title: "Deadline plus queue wait must be less than the client timeout",
		lesson: "If server deadline + longest wait before the arrival stamp < client " +
			"timeout, then by the time the phone gives up, A1 has either started or never will.",
		constraints: stampConstraints,
		program:     compareDeadlines,
		expect:      expectDeadlines,
	}, {
		id:          "formula-1",
		title:       "Key retention must cover the retry horizon",
		lesson:      "An expiring key record misses a late retry. The durable ledger row does not.",
		constraints: mainConstraints,
		program:     compareRetention,
		expect:      expectRetention,
	}}
}

// guarantee formats the expected outcome of one compared design, as in "holds; charges: 1". holds
// is whether the design meets its timing condition, such as "key retention ≥ time of the last
// retry". If it does, one charge is expected; otherwise the given number of charges.
func guarantee(holds bool, charges int) string {
	if holds {
		return "holds; charges: 1"
	}
	return fmt.Sprintf("fails; charges: %d", charges)
}

// observedGuarantee formats the observed outcome of one compared design, as in "holds; charges: 1":
// whether its timing condition, such as "key retention ≥ time of the last retry", held, and how
// many charges it made. [guarantee] formats the expected outcome.
func (w Variant) observedGuarantee() string {
	word := choose(strings.HasSuffix(w.Why, " holds"), "holds", "fails")
	return fmt.Sprintf("%s; charges: %d", word, len(w.Charges))
}

func expectDeadlines(p Params, r *Result, c *checks) {
	for _, w := range deadlinePolicies() {
		row := r.variant(w.approach)
		sum := p.Deadline + w.wait(p)
		holds := sum < p.ClientTimeout
		c.given(w.approach+": deadline + wait < client timeout", row.Why,
			inequality(Seconds(sum).String(), "<", Seconds(p.ClientTimeout).String(), holds))
		charges := lateCharges(p, !w.stopped(p))
		c.given(w.approach+": charges", chargeList(row.Charges), chargeList(charges))
		c.chosen(w.approach+": guarantee", row.observedGuarantee(), guarantee(holds, len(charges)))
	}
}

func expectRetention(p Params, r *Result, c *checks) {
	q := predict(p, byID)
	for _, g := range guardsOf(p) {
		row := r.variant(g.approach)
		left, holds, charged := "forever", true, p.Amount
		if g.memory != deadline.Forever {
			left, holds = Seconds(g.memory).String(), g.memory >= p.RetryAt
			if !q.keyRetained(p.RetryAt + p.Network) {
				charged *= 2
			}
		}

		c.given(g.approach+": retention ≥ horizon", row.Why,
			inequality(left, "≥", Seconds(p.RetryAt).String(), holds))
		c.given(g.approach+": charged", dollars(row.ChargedTotal), dollars(charged))
		c.chosen(g.approach+": guarantee", row.observedGuarantee(),
			guarantee(holds, int(charged/p.Amount)))
	}
}
