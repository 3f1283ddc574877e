package story

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// What expectations are written with: they compare texts.

// checks collects expectations.
type checks []Check

func (c *checks) add(given bool, what string, got, want any) {
	g, w := fmt.Sprint(got), fmt.Sprint(want)
	*c = append(*c, Check{What: what, Given: given, Got: g, Want: w, OK: g == w})
}

// given adds a value that the reference gives, chosen one that was chosen.
func (c *checks) given(what string, got, want any) { c.add(true, what, got, want) }

func (c *checks) chosen(what string, got, want any) { c.add(false, what, got, want) }

// answer returns the answer to a request, a zero one when there was none.
func (r *Result) answer(request string) Answer {
	return first(r.Answers, func(a Answer) bool { return a.Request == request })
}

// payment returns a payment by its display name, a zero one when there is none.
func (r *Result) payment(id string) Payment {
	return first(r.Payments, func(p Payment) bool { return p.ID == id })
}

// snapshot returns a snapshot, an empty one when it was not taken.
func (r *Result) snapshot(name string) Snapshot {
	if s := r.Snapshots[name]; s != nil {
		return *s
	}
	return Snapshot{Balances: map[string]int64{}}
}

// end returns what stands at the end of something, "nothing" when that is not told.
func (r *Result) end(of string) string {
	for _, e := range r.Ends {
		if e.Of == of {
			return e.Is
		}
	}
	return "nothing"
}

// id returns the derived id behind a name.
func (r *Result) id(name string) string {
	return cmp.Or(first(r.IDs, func(n Name) bool { return n.Name == name }).ID, "none")
}

// moments lists when the lines of a kind happened.
func (r *Result) moments(op string) []time.Duration {
	return r.momentsOf("", op)
}

// momentsOf lists when the lines of a kind happened in a step, in any for "".
func (r *Result) momentsOf(tag, op string) []time.Duration {
	var out []time.Duration
	for _, l := range r.lines {
		if l.Op == op && (tag == "" || l.Tag == tag) {
			out = append(out, time.Duration(l.At))
		}
	}
	return out
}

// moments writes times, separated by blanks.
func moments(list []time.Duration) string {
	text := "never"
	for i, at := range list {
		if i == 0 {
			text = "at"
		}
		text += " " + Seconds(at).String()
	}
	return text
}

// sortCharges orders charges by time and names them in that order.
func sortCharges(list []Charge) []Charge {
	slices.SortStableFunc(list, func(a, b Charge) int { return cmp.Compare(a.At, b.At) })
	for i := range list {
		list[i].ID = fmt.Sprintf("ch_%d", i+1)
	}
	return list
}

// way returns a row, an empty one when there is none.
func (r *Result) way(approach string) Way {
	return first(r.Ways, func(w Way) bool { return w.Approach == approach })
}

// first is the first of a list that is as asked, a zero one when there is none.
func first[T any](list []T, is func(T) bool) (found T) {
	if i := slices.IndexFunc(list, is); i >= 0 {
		found = list[i]
	}
	return found
}

// each is what becomes of each of a list; never nil, which JSON would write as null.
func each[T, U any](list []T, becomes func(T) U) []U {
	out := make([]U, len(list))
	for i, x := range list {
		out[i] = becomes(x)
	}
	return out
}

// listOf writes a list with commas, "none" for an empty one.
func listOf[T any](list []T, text func(T) string) string {
	return cmp.Or(strings.Join(each(list, text), ", "), "none")
}

// chargeList writes charges as "ch_1 (pay_7:charge) 3,000 at 0.28, …".
func chargeList(list []Charge) string {
	return listOf(list, func(c Charge) string {
		return fmt.Sprintf("%s (%s) %s at %s", c.ID, cmp.Or(c.Key, "without a key"), amount(c.Amount), c.At)
	})
}

// moveList writes moves as "PENDING at 0.02 by A1, …".
func moveList(list []Move) string {
	return listOf(list, func(m Move) string { return fmt.Sprintf("%s at %s by %s", m.To, m.At, m.By) })
}

func creditList(list []Credit) string {
	return listOf(list, func(c Credit) string { return fmt.Sprintf("%s to %s for %s", amount(c.Amount), c.Merchant, c.Event) })
}

func stateList(list []Payment) string {
	return listOf(list, func(p Payment) string { return p.ID + " " + p.State })
}

func times(list []Charge) string {
	return strings.Join(each(list, func(c Charge) string { return c.At.String() }), " ")
}

func requests(r *Result) int {
	n := 0
	for _, charge := range r.Charges {
		n += charge.Requests
	}
	return n
}
