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

// deadlinePolicies returns the three ways of rejecting a delayed request that a scenario compares.
func deadlinePolicies(p Params) []deadlinePolicy {
	queued := p.QueuedUntil - p.Network
	return []deadlinePolicy{
		{
			approach: "stamped by the load balancer",
			wait:     p.Network,
			world:    environment{twoKeys: true},
			stopped:  tooLate(p),
		},
		{
			approach: "stamped by the handler",
			wait:     queued,
			world:    environment{twoKeys: true, unstamped: true},
		},
		{
			approach: "stamped by the handler, with load shedding",
			wait:     p.ShedAfter,
			world:    environment{twoKeys: true, unstamped: true, sheds: true},
			stopped:  queued >= p.ShedAfter,
		},
	}
}

// timeoutInequality formats "deadline + wait < client timeout" with its values and whether it holds.
// wait is how long a request can be queued before its deadline starts.
//
// It does not compute the sum itself. It searches for the largest timeout that deadline.CheckTimeouts
// rejects, which should equal the sum, so that the scenario also tests that function.
func timeoutInequality(p Params, wait time.Duration) string {
	fails := func(timeout time.Duration) bool {
		return deadline.CheckTimeouts(p.Deadline, wait, 0, timeout) != nil
	}
	return inequality(longest(fails), "<", p.ClientTimeout, !fails(p.ClientTimeout))
}

// longest returns the longest duration, in whole microseconds, for which cond is true. cond must be
// true for every shorter one.
func longest(cond func(time.Duration) bool) time.Duration {
	// The upper bound, in microseconds, exceeds a sum of several duration parameters.
	micros := sort.Search(8*maxSeconds*1e6, func(n int) bool {
		return !cond(time.Duration(n+1) * time.Microsecond)
	})
	return time.Duration(micros) * time.Microsecond
}

// inequality formats a comparison of two durations, as in "5.02 < 10.00 holds".
func inequality(left time.Duration, relation string, right time.Duration, holds bool) string {
	return fmt.Sprintf("%s %s %s %s", choose(left == deadline.Forever, "forever", Seconds(left).String()),
		relation, Seconds(right), choose(holds, "holds", "fails"))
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

// retentionInequality formats "memory ≥ horizon" with its values and whether it holds. memory is how
// long an idempotency key is kept, and horizon how late a retry can arrive.
//
// Unless memory is unlimited, it does not print memory itself. It searches for the longest horizon
// that deadline.CheckRetention accepts, which should equal memory, so that the scenario also tests
// that function.
func retentionInequality(memory, horizon time.Duration) string {
	covers := func(horizon time.Duration) bool { return deadline.CheckRetention(memory, horizon) == nil }
	left := choose(memory == deadline.Forever, memory, longest(covers))
	return inequality(left, "≥", horizon, covers(horizon))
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
	measures:    []measure{chargedByDesign},
	expect:      expectDeadlines,
}, {
	id:          "formula-1",
	title:       "Key retention must cover the retry horizon",
	lesson:      "An expiring key record misses a late retry. The durable ledger row does not.",
	constraints: mainConstraints,
	program:     compareRetention,
	measures:    []measure{chargedByDesign},
	expect:      expectRetention,
}}

// expectGuarantee checks the number of charges of the compared design named approach. holds reports
// whether the design should meet its timing condition, such as "key retention ≥ time of the last
// retry". If so, it must make one charge. Otherwise it must make the given number of charges.
func expectGuarantee(r *Result, approach string, holds bool, charges int) {
	row := r.variant(approach)
	got := choose(strings.HasSuffix(row.Why, " holds"), "holds", "fails")
	r.check(approach+": guarantee", fmt.Sprintf("%s; charges: %d", got, len(row.Charges)),
		choose(holds, "holds; charges: 1", fmt.Sprintf("fails; charges: %d", charges)))
}

// expectDeadlines checks each way of rejecting a delayed request: whether its deadline plus the
// queue wait is below the client's timeout, and which charges result.
func expectDeadlines(p Params, r *Result) {
	for _, w := range deadlinePolicies(p) {
		row := r.variant(w.approach)
		sum := p.Deadline + w.wait
		holds := sum < p.ClientTimeout
		r.check(w.approach+": deadline + wait < client timeout", row.Why,
			inequality(sum, "<", p.ClientTimeout, holds))
		charges := lateCharges(p, !w.stopped)
		r.check(w.approach+": charges", chargeList(row.Charges), chargeList(charges))
		expectGuarantee(r, w.approach, holds, len(charges))
	}
}

// expectRetention checks each way of detecting a late retry: whether its record is kept until the
// retry, and that the card is charged twice only if the record has expired.
func expectRetention(p Params, r *Result) {
	expired := !predict(p, byID).keyRetained(p.RetryAt + p.Network)
	for _, g := range guardsOf(p) {
		row := r.variant(g.approach)
		holds, charges := g.memory >= p.RetryAt, choose(expired && g.memory != deadline.Forever, 2, 1)
		r.check(g.approach+": retention ≥ horizon", row.Why, inequality(g.memory, "≥", p.RetryAt, holds))
		r.check(g.approach+": charged", dollars(row.ChargedTotal), dollars(p.Amount*int64(charges)))
		expectGuarantee(r, g.approach, holds, charges)
	}
}
