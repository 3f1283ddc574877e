package story

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/retryproof/retryproof/patterns/deadline"
)

// deadlinePolicy is one way for a server to reject a request that has waited too long, such as a
// deadline counted from the load balancer's timestamp.
type deadlinePolicy struct {
	approach string
	// wait is the longest time that a request can be queued before the server records its
	// arrival time, from which its deadline is counted.
	wait  time.Duration
	world environment
	// stopped reports whether the policy rejects the phone's first payment request, which the
	// scenario delays in a queue.
	stopped bool
}

func deadlinePolicies(p Params) []deadlinePolicy {
	queued := p.QueuedUntil - p.Network
	return []deadlinePolicy{
		{"stamped by the load balancer", p.Network, environment{twoKeys: true}, tooLate(p)},
		{"stamped by the handler", queued, environment{twoKeys: true, unstamped: true}, false},
		{"stamped by the handler, with load shedding", p.ShedAfter,
			environment{twoKeys: true, unstamped: true, sheds: true}, queued >= p.ShedAfter},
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
	return inequality(Seconds(time.Duration(sum)*time.Microsecond), "<",
		Seconds(p.ClientTimeout), !fails(p.ClientTimeout))
}

func inequality(left any, relation string, right Seconds, holds bool) string {
	return fmt.Sprintf("%v %s %s %s", left, relation, right,
		choose(holds, "holds", "fails"))
}

// runVariant runs scenario s, one of several designs being compared, in a separate simulation and
// adds its outcome to st.variants. approach names the design, and why explains its outcome. The
// first such run is the comparison's baseline.
func (st *stage) runVariant(s scenario, approach, why string) {
	r, err := s.run(st.p)
	st.recordErr(err)
	st.baseline = cmp.Or(st.baseline, &r)

	row := Variant{
		Approach:     approach,
		Charges:      r.Charges,
		ChargedTotal: r.ChargedTotal,
		LastResponse: "nothing",
		Order:        slices.ContainsFunc(r.Payments, func(p Payment) bool { return p.State == "SUCCEEDED" }),
		Why:          why,
	}
	for _, a := range r.Responses {
		if !a.Lost && a.Status/100 == 2 {
			row.LastResponse = a.summary()
		}
	}

	st.variants = append(st.variants, row)
}

// compareDeadlines compares the ways in which a server can reject a request that has waited too
// long. For each of deadlinePolicies, it runs a scenario that delays a payment request in a queue.
func compareDeadlines(st *stage) {
	for _, w := range deadlinePolicies(st.p) {
		s := scenario{world: w.world, steps: lateSteps(getStatus)}
		st.runVariant(s, w.approach, timeoutInequality(st.p, w.wait))
	}
}

// guard describes one way to detect a retried payment. approach names the database record that
// detects it, memory is how long that record is kept, and scenario uses it.
type guard struct {
	scenario scenario
	approach string
	memory   time.Duration
}

// guardsOf returns the two ways of detecting a retried payment that a scenario compares: by the
// payment's permanent row, and by the expiring record of its idempotency key.
func guardsOf(p Params) []guard {
	return []guard{
		{mainBranch, "the durable row is the guard", deadline.Forever},
		{noGuardBranch, "the key record is the guard", p.KeyWindow},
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
	return inequality(left, "≥", Seconds(horizon), deadline.CheckRetention(memory, horizon) == nil)
}

func compareRetention(st *stage) {
	for _, g := range guardsOf(st.p) {
		st.runVariant(g.scenario, g.approach, retentionInequality(g.memory, st.p.RetryAt))
	}
}

var formulaBranches = []scenario{{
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

// expectGuarantee checks that a compared design makes one charge if it meets its timing condition,
// such as "key retention ≥ time of the last retry" (holds), and otherwise the given number.
func expectGuarantee(r *Result, approach string, holds bool, charges int) {
	row := r.variant(approach)
	got := choose(strings.HasSuffix(row.Why, " holds"), "holds", "fails")
	r.chosen(approach+": guarantee", fmt.Sprintf("%s; charges: %d", got, len(row.Charges)),
		choose(holds, "holds; charges: 1", fmt.Sprintf("fails; charges: %d", charges)))
}

func expectDeadlines(p Params, r *Result) {
	for _, w := range deadlinePolicies(p) {
		row := r.variant(w.approach)
		sum := p.Deadline + w.wait
		holds := sum < p.ClientTimeout
		r.given(w.approach+": deadline + wait < client timeout", row.Why,
			inequality(Seconds(sum), "<", Seconds(p.ClientTimeout), holds))
		charges := lateCharges(p, !w.stopped)
		r.given(w.approach+": charges", chargeList(row.Charges), chargeList(charges))
		expectGuarantee(r, w.approach, holds, len(charges))
	}
}

func expectRetention(p Params, r *Result) {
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

		r.given(g.approach+": retention ≥ horizon", row.Why,
			inequality(left, "≥", Seconds(p.RetryAt), holds))
		r.given(g.approach+": charged", dollars(row.ChargedTotal), dollars(charged))
		expectGuarantee(r, g.approach, holds, int(charged/p.Amount))
	}
}
