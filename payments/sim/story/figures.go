package story

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// figure is the quantity that a scenario is about, as observed in one run.
type figure struct {
	value     string
	fixed     string // the value with the safeguard, if the scenario runs both designs
	violation string // empty if value is correct
}

// A measure reads a figure from a result. An unsafe scenario and its fix share one.
type measure func(Params, *Result) figure

// summarize stores in r the scenario's headline figures, such as "charged $60.00". A figure that is
// wrong also sets r.Violation, because the simulator's auditor sees only the payment service and
// not the designs that are compared with it.
func (s scenario) summarize(p Params, r *Result) {
	measures := s.measures
	if measures == nil {
		measures = []measure{charged}
	}

	var values []string
	for _, read := range measures {
		f := read(p, r)
		values = append(values, f.value)
		r.FixedFigure = cmp.Or(r.FixedFigure, f.fixed)
		r.Violation = cmp.Or(f.violation, r.Violation)
	}
	r.Figure, r.FixedBy = strings.Join(values, "; "), s.fixedBy
}

// fix returns the corrected figure, or the branch that shows it.
func (r *Result) fix() string {
	if r.FixedBy != "" {
		return "see " + r.FixedBy
	}
	return r.FixedFigure
}

// charged reports the total charged to the card. More than one payment's amount is a violation.
func charged(p Params, r *Result) figure {
	return figure{
		value:     "charged " + dollars(r.ChargedTotal),
		violation: choose(r.ChargedTotal > p.Amount, "double-charge", ""),
	}
}

// chargedByDesign reports the most that any of the compared designs charged to the card. It reports
// the least as the corrected figure.
func chargedByDesign(p Params, r *Result) figure {
	sums := mapSlice(r.Variants, func(v Variant) int64 { return v.ChargedTotal })
	worst := charged(p, &Result{ChargedTotal: slices.Max(sums)})
	worst.fixed = "charged " + dollars(slices.Min(sums))
	return worst
}

// credited reports the total credited to the merchant. More than one payment's amount is a violation.
// It sums the postings instead of reading the balance, because one Region can overwrite the balance
// that another has written, which would hide a credit.
func credited(p Params, r *Result) figure {
	var sum int64
	for _, c := range r.Credits {
		sum += c.Amount
	}
	return figure{value: "credited " + dollars(sum), violation: choose(sum > p.Amount, "double-credit", "")}
}

// refunded reports the total that the provider refunded.
func refunded(_ Params, r *Result) figure {
	var sum int64
	for _, f := range r.Refunds {
		sum += f.Amount
	}
	return figure{value: "refunded " + dollars(sum)}
}

// notified reports the notifications on the buyer's screen and the phone's audible alerts. A
// duplicate, a missing notification or an avoidable alert is a violation.
func notified(p Params, r *Result) figure {
	n := r.Notifications
	f := figure{value: n.String()}

	// No design can avoid a second alert if the worker crashes just after its push.
	unavoidable := int64(len(predict(p, byID).alerts))
	switch {
	case n.Shown > 1:
		f.violation = "stacked-notification"
	case n.Shown == 0 && len(r.Credits) > 0:
		f.violation = "missing-notification"
	case n.Alerts > unavoidable:
		f.violation = "repeated-alert"
	}
	return f
}

// sinkTotals reports the stream job's output (its sink), and that of the correct job if a broken
// one ran beside it. It is a violation unless the payment is counted exactly once.
func sinkTotals(p Params, r *Result) figure {
	f := figure{value: "sink " + sinkList(r.Sink)}
	if r.correctSink != nil {
		f.fixed = "sink " + sinkList(r.correctSink)
	}
	if sinkList(r.Sink) != sinkWith(p, 1) {
		f.violation = "sink-wrong"
	}
	return f
}

// sinkList formats totals as "m1 $150.00, m2 $5.00".
func sinkList(sink map[string]int64) string {
	merchants := slices.Sorted(maps.Keys(sink))
	return listOf(merchants, func(m string) string { return m + " " + dollars(sink[m]) })
}

func booked(_ Params, r *Result) figure { return figure{value: r.final("the saga")} }

// mailPlace reports where the deleted email ends up in the naive mailbox, and in the one with a
// locator row. It is a violation if a redelivered job has brought it back.
func mailPlace(_ Params, r *Result) figure {
	f := figure{value: mail + " deleted", fixed: mail + " " + r.final("condition on the locator")}
	if folder := r.final("condition on the folder's item"); folder != "nowhere" {
		f.value, f.violation = mail+" in "+folder, "recreated-item"
	}
	return f
}

// contrast returns a measure that compares two entries of Result.Finals: unguarded names the
// outcome without a safeguard, and guarded the one with it. It reports violation if they differ.
func contrast(label, unguarded, guarded, violation string) measure {
	return func(_ Params, r *Result) figure {
		f := figure{value: label + " " + r.final(unguarded), fixed: label + " " + r.final(guarded)}
		if f.value != f.fixed {
			f.violation = violation
		}
		return f
	}
}
