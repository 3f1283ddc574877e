package story

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// checks collects expectations. Values are compared by their text representation.
type checks []Check

func (c *checks) add(given bool, what string, got, want any) {
	g, w := fmt.Sprint(got), fmt.Sprint(want)
	*c = append(*c, Check{What: what, Given: given, Got: g, Want: w, OK: g == w})
}

// given adds an expectation that the project's acceptance specification (the reference scenario)
// prescribes. The report marks it [G].
func (c *checks) given(what string, got, want any) { c.add(true, what, got, want) }

// chosen adds an expectation about behavior that the project's acceptance specification (the
// reference scenario) leaves open.
func (c *checks) chosen(what string, got, want any) { c.add(false, what, got, want) }

// response returns the response to the request with the given label, such as "A1", or the zero
// value.
func (r *Result) response(request string) Response {
	return first(r.Responses, func(a Response) bool { return a.Request == request })
}

// payment returns the payment with the given display name, or the zero value.
func (r *Result) payment(id string) Payment {
	return first(r.Payments, func(p Payment) bool { return p.ID == id })
}

// snapshot returns the named snapshot, or an empty one if it was not taken.
func (r *Result) snapshot(name string) Snapshot {
	if s := r.Snapshots[name]; s != nil {
		return *s
	}
	return Snapshot{Balances: map[string]int64{}}
}

// final returns the value of the named entry of r.Finals, or "nothing" if there is none.
func (r *Result) final(of string) string {
	for _, e := range r.Finals {
		if e.Name == of {
			return e.Value
		}
	}
	return "nothing"
}

// id returns the real ID for a display name such as pay_7, or "none".
func (r *Result) id(name string) string {
	return cmp.Or(first(r.IDs, func(n Name) bool { return n.Name == name }).ID, "none")
}

// times returns the times of all timeline lines whose Op is op.
func (r *Result) times(op string) []time.Duration {
	return r.timesInStep("", op)
}

// timesInStep returns the times of the timeline lines with the given Op and Tag. An empty tag
// matches every line.
func (r *Result) timesInStep(tag, op string) []time.Duration {
	var out []time.Duration
	for _, l := range r.lines {
		if l.Op == op && (tag == "" || l.Tag == tag) {
			out = append(out, time.Duration(l.At))
		}
	}
	return out
}

// timeList formats times as "at 0.28 10.28", or "never" if there are none.
func timeList(list []time.Duration) string {
	text := "never"
	for i, at := range list {
		if i == 0 {
			text = "at"
		}
		text += " " + Seconds(at).String()
	}
	return text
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
func choose(cond bool, yes, no string) string {
	if cond {
		return yes
	}
	return no
}

// listOf formats a comma-separated list, or "none" if it is empty.
func listOf[T any](list []T, text func(T) string) string {
	return cmp.Or(strings.Join(mapSlice(list, text), ", "), "none")
}

// chargeList formats charges as "ch_1 (pay_7:charge) 3,000 at 0.28, …".
func chargeList(list []Charge) string {
	return listOf(list, func(c Charge) string {
		return fmt.Sprintf("%s (%s) %s at %s", c.ID, cmp.Or(c.Key, "without a key"), amount(c.Amount),
			c.At)
	})
}

// transitionList formats transitions as "PENDING at 0.02 by A1, …".
func transitionList(list []Transition) string {
	return listOf(list, func(m Transition) string {
		return fmt.Sprintf("%s at %s by %s", m.To, m.At, m.By)
	})
}

func creditList(list []Credit) string {
	return listOf(list, func(c Credit) string {
		return fmt.Sprintf("%s to %s for %s", amount(c.Amount), c.Merchant, c.Event)
	})
}

func stateList(list []Payment) string {
	return listOf(list, func(p Payment) string { return p.ID + " " + p.State })
}

func chargeTimes(list []Charge) string {
	return strings.Join(mapSlice(list, func(c Charge) string { return c.At.String() }), " ")
}

// chargeRequests counts the provider requests for all charges, including replays.
func chargeRequests(r *Result) int {
	n := 0
	for _, charge := range r.Charges {
		n += charge.Requests
	}
	return n
}
