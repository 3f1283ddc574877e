package story

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// check adds an expectation to r. Values are compared by their text representation.
func (r *Result) check(what string, got, want any) {
	g, w := fmt.Sprint(got), fmt.Sprint(want)
	r.Checks = append(r.Checks, Check{What: what, Got: g, Want: w, OK: g == w})
}

// expectResponse checks the response to the request with the given label. want is its summary, such
// as "409 in-progress", and at its Response.At.
func (r *Result) expectResponse(what, request, want string, at time.Duration) {
	r.check(what, r.response(request), want+" at "+Seconds(at).String())
}

// expectCharges checks the charges that the provider made. want may be in any order.
func (r *Result) expectCharges(want ...Charge) {
	r.check("charges", chargeList(r.Charges), chargeList(sortCharges(want)))
}

// expectTotal checks that the card was charged the payment's amount n times.
func (r *Result) expectTotal(p Params, n int) {
	r.check("total charged", dollars(r.ChargedTotal), dollars(p.Amount*int64(n)))
}

// expectRequests checks how many requests the provider received with the keys of its charges.
func (r *Result) expectRequests(want int) {
	_, got := sumCharges(r.Charges)
	r.check("requests with the charge's key", got, want)
}

// expectTransitions checks the state changes of the first payment (pay_7).
func (r *Result) expectTransitions(what string, want ...Transition) {
	got := first(r.Payments, func(p Payment) bool { return p.ID == "pay_7" }).Transitions
	r.check(what, transitionList(got...), transitionList(want...))
}

// expectPayments checks the payments' final states, given as "pay_7 VOID, pay_9 SUCCEEDED".
func (r *Result) expectPayments(want string) {
	got := listOf(r.Payments, func(p Payment) string { return p.ID + " " + p.State })
	r.check("payments in the ledger", got, want)
}

// expectCredits checks that the first payment's event credited the merchant n times.
func (r *Result) expectCredits(p Params, n int) {
	want := []Credit{{Merchant: merchant, Amount: p.Amount, Event: "ev_7"}}
	r.check("credits", creditList(r.Credits), creditList(slices.Repeat(want, n)))
}

// expectBalance checks that the merchant's balance has grown by n payments.
func (r *Result) expectBalance(p Params, n int) {
	r.check("final balance of m1", dollars(r.Balances[merchant]), dollars(p.Opening+p.Amount*int64(n)))
}

// expectFinal checks the named entry of r.Finals.
func (r *Result) expectFinal(name string, want any) {
	r.check(name, r.final(name), want)
}

// expectViolation checks the first invariant violation that the simulator detected, or "none".
func (r *Result) expectViolation(want string) { r.check("invariant violation", r.Violation, want) }

// charge returns the expected charge of the payment's amount with the given key and time.
func charge(p Params, key string, at time.Duration) Charge {
	return Charge{Key: key, At: Seconds(at), Amount: p.Amount}
}

// firstCharge returns the charge that the first request (A1) makes if nothing delays it.
func firstCharge(p Params) Charge { return charge(p, "pay_7:charge", p.Network+p.PSPLatency) }

// transition returns the expected change to the given state.
func transition(to string, at time.Duration, by string) Transition {
	return Transition{At: Seconds(at), To: to, By: by}
}

// response returns the response to the request with the given label, such as "A1", or the zero
// value.
func (r *Result) response(request string) Response {
	return first(r.Responses, func(a Response) bool { return a.Request == request })
}

// snapshot returns the named snapshot, or an empty one if it was not taken.
func (r *Result) snapshot(name string) *Snapshot { return cmp.Or(r.Snapshots[name], &Snapshot{}) }

// final returns the value of the named entry of r.Finals, or "nothing" if there is none.
func (r *Result) final(of string) string {
	for _, e := range r.Finals {
		if e.Name == of {
			return e.Value
		}
	}
	return "nothing"
}

// times returns the times of all timeline lines whose Op is op.
func (r *Result) times(op string) instants {
	return r.timesInStep("", op)
}

// timesInStep returns the times of the timeline lines with the given Op and Tag. An empty tag
// matches every line.
func (r *Result) timesInStep(tag, op string) instants {
	var out instants
	for _, l := range r.lines {
		if l.Op == op && (tag == "" || l.Tag == tag) {
			out = append(out, time.Duration(l.At))
		}
	}
	return out
}

// instants is a list of times, as offsets from the first request.
type instants []time.Duration

// String formats the times as "at 0.28 10.28", or "never" if there are none.
func (list instants) String() string {
	text := choose(len(list) > 0, "at", "never")
	for _, at := range list {
		text += " " + Seconds(at).String()
	}
	return text
}

// countUntil counts the times up to and including at.
func (list instants) countUntil(at time.Duration) int64 {
	n := int64(0)
	for _, m := range list {
		if m <= at {
			n++
		}
	}
	return n
}

// sortCharges sorts list by time in place, sets the IDs to ch_1, ch_2 and so on, and returns it.
func sortCharges(list []Charge) []Charge {
	slices.SortStableFunc(list, func(a, b Charge) int { return cmp.Compare(a.At, b.At) })
	for i := range list {
		list[i].ID = fmt.Sprintf("ch_%d", i+1)
	}
	return list
}

// variant returns the comparison table's row for the named design, or the zero value.
func (r *Result) variant(approach string) Variant {
	return first(r.Variants, func(w Variant) bool { return w.Approach == approach })
}

// first returns the first matching element, or the zero value.
func first[T any](list []T, match func(T) bool) (found T) {
	if i := slices.IndexFunc(list, match); i >= 0 {
		found = list[i]
	}
	return found
}

// mapSlice converts every element. It never returns nil, which JSON would encode as null.
func mapSlice[T, U any](list []T, convert func(T) U) []U {
	out := make([]U, len(list))
	for i, x := range list {
		out[i] = convert(x)
	}
	return out
}

// choose returns yes if cond is true, and no otherwise.
func choose[T any](cond bool, yes, no T) T {
	if cond {
		return yes
	}
	return no
}

// listOf formats a comma-separated list, or "none" if it is empty.
func listOf[T any](list []T, text func(T) string) string {
	return cmp.Or(strings.Join(mapSlice(list, text), ", "), "none")
}

// chargeList formats charges as "ch_1 (pay_7:charge) $30.00 at 0.28, …".
func chargeList(list []Charge) string {
	return listOf(list, func(c Charge) string {
		return fmt.Sprintf("%s (%s) %s at %s", c.ID, cmp.Or(c.Key, "without a key"), dollars(c.Amount),
			c.At)
	})
}

// transitionList formats transitions as "PENDING at 0.02 by A1, …".
func transitionList(list ...Transition) string {
	return listOf(list, func(m Transition) string {
		return fmt.Sprintf("%s at %s by %s", m.To, m.At, m.By)
	})
}

func creditList(list []Credit) string {
	return listOf(list, func(c Credit) string {
		return fmt.Sprintf("%s to %s for %s", dollars(c.Amount), c.Merchant, c.Event)
	})
}

func chargeTimes(list []Charge) string {
	return strings.Join(mapSlice(list, func(c Charge) string { return c.At.String() }), " ")
}

// sumCharges returns the total amount of the charges, and the number of provider requests for them,
// including replays.
func sumCharges(list []Charge) (total int64, requests int) {
	for _, c := range list {
		total += c.Amount
		requests += c.Requests
	}
	return total, requests
}
