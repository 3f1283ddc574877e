package story

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"unicode/utf8"
)

// Text writes a human-readable report: the timeline, snapshots, responses, totals and
// expectations.
func (r *Result) Text(out io.Writer) {
	w := writer{out}
	w.line("%s — %s\n%s", r.ID, r.Title, r.Lesson)
	w.line("The guard of one live payment per order is off, so that only keys stop a second charge.")
	if changed := r.params.changed(); changed != "" {
		w.line("With %s.", changed)
	}

	r.timeline(w)
	r.variants(w)
	r.snapshots(w)
	r.responseTable(w)
	r.count(w)
	w.line("\n  Result: %s; violation: %s", r.Figure, r.Violation)
	if fix := r.fix(); fix != "" {
		w.line("  Fixed:  %s", fix)
	}
	r.idTable(w)
	w.line("\nExpectations, computed from the parameters")
	for _, c := range r.Checks {
		w.line("  %s %s: %s%s", choose(c.OK, "✓", "✗"), c.What, c.Got, choose(c.OK, "", " — expected "+c.Want))
	}

	w.line("")
}

type writer struct{ io.Writer }

func (w writer) line(format string, args ...any) {
	fmt.Fprintln(w, strings.TrimRight(fmt.Sprintf(format, args...), " "))
}

// timeline writes the timeline with one column per actor. Each heading is on its own line, to keep
// the columns narrow.
func (r *Result) timeline(w writer) {
	if len(r.lines) == 0 {
		return
	}
	const margin = "                "
	w.line("")
	for i, lane := range r.lanes {
		w.line("%s%s%s", margin, strings.Repeat("│ ", i), lane)
	}

	last := 0
	for _, l := range r.lines {
		n := ""
		if l.N != last {
			n, last = fmt.Sprint(l.N), l.N
		}

		columns := ""
		for _, lane := range r.lanes {
			columns += choose(lane == l.Where, "● ", "│ ")
		}

		w.line("  %2s %9s  %s %-9s %s", n, l.At, columns, l.Where, l.What)
	}
}

// snapshots writes a table with one column per snapshot.
func (r *Result) snapshots(w writer) {
	if len(r.Snapshots) == 0 {
		return
	}
	names := slices.SortedFunc(maps.Keys(r.Snapshots), func(a, b string) int {
		return cmp.Or(cmp.Compare(r.Snapshots[a].At, r.Snapshots[b].At), cmp.Compare(a, b))
	})

	// Every column has the same labels, so take them from an empty snapshot.
	rows := mapSlice(new(Snapshot).column(""), func(c cell) string { return fmt.Sprintf("  %-15s", c.label) })
	for _, name := range names {
		for i, c := range r.Snapshots[name].column(name) {
			rows[i] += fmt.Sprintf(" %-17v", c.value)
		}
	}

	w.line("")
	for _, row := range rows {
		w.line("%s", row)
	}
	for _, name := range names {
		if sink := r.Snapshots[name].Sink; sink != nil {
			w.line("  %-15s %s", "sink at "+name, sinkList(sink))
		}
	}
}

// cell is a value in the table of snapshots, with the label of its row.
type cell struct {
	label string
	value any
}

// column returns the snapshot's column in the table of snapshots, headed by name.
func (s *Snapshot) column(name string) []cell {
	expires := cmp.Or(s.KeyRecord.Until, s.KeyRecord.ExpiresAt)
	return []cell{
		{"Snapshots", name},
		{"at", s.At},
		{"ledger", s.Ledger},
		{"key record", s.KeyRecord.State},
		{"  holds", s.KeyRecord.Holds},
		{"  expires", choose(expires > 0, expires.String(), "")},
		{"charges", fmt.Sprintf("%d, %s", s.Charges, dollars(s.ChargedTotal))},
		{"PSP requests", s.PSPRequests},
		{"outbox rows", s.OutboxRows},
		{"sends/messages", fmt.Sprintf("%d/%d", s.Queue.Sends, s.Queue.Stored)},
		{"m1", dollars(s.Balances[merchant])},
		{"notification", s.Intent},
		{"shown/alerts", fmt.Sprintf("%d/%d", s.Notifications.Shown, s.Notifications.Alerts)},
		{"last response", s.LastResponse},
	}
}

// responseTable writes one line per API response: the request's label, the time and the result.
func (r *Result) responseTable(w writer) {
	if len(r.Responses) == 0 {
		return
	}
	w.line("\n  Responses")
	width := 5
	for _, a := range r.Responses {
		width = max(width, utf8.RuneCountInString(a.Request))
	}

	for _, a := range r.Responses {
		text := a.summary()
		if a.From != "" {
			text += ", from the " + a.From
		}
		if a.Lost {
			text += " (lost)"
		}
		w.line("    %-*s %9s  %s", width, a.Request, a.At, text)
	}
}

// count writes the scenario's named outcomes, followed by its charges, credits and refunds.
func (r *Result) count(w writer) {
	w.line("")
	if len(r.Finals) > 0 {
		w.line("  Final state")
	}
	for _, e := range r.Finals {
		w.line("    %s: %s", e.Name, e.Value)
	}

	// A comparison of designs has its own table, and a scenario without payments has no totals.
	if len(r.Variants) > 0 || len(r.Finals) > 0 && len(r.Charges) == 0 && len(r.Payments) == 0 {
		return
	}

	credits, debits := 0, ""
	for _, c := range r.Credits {
		if c.Amount < 0 {
			debits = ", 1 debit"
		} else {
			credits++
		}
	}

	w.line("  Totals: %s, %s; %s%s; m1 %s; %s",
		plural(len(r.Charges), "charge"), dollars(r.ChargedTotal), plural(credits, "credit"), debits,
		dollars(r.Balances[merchant]), r.Notifications)
	w.line("    charges: %s", chargeList(r.Charges))
	w.line("    credits: %s", creditList(r.Credits))
	for _, f := range r.Refunds {
		w.line("    refund %s: %s; at the PSP %s (%s) %s at %s, requested %d times", f.ID, f.State,
			f.PSPID, f.Key, dollars(f.Amount), f.At, f.Requests)
	}
}

// idTable writes the real ID of each display name.
func (r *Result) idTable(w writer) {
	if len(r.IDs) < 2 {
		return
	}
	w.line("\n  IDs")
	for _, n := range r.IDs {
		w.line("    %-13s %s", n.Name, n.ID)
	}
}

// variants writes the table that compares designs, if the scenario has one.
func (r *Result) variants(w writer) {
	if len(r.Variants) == 0 {
		return
	}
	w.line("\n  %-44s %-8s %-9s %-30s %s", "approach", "charges", "charged", "last response", "why")
	for _, variant := range r.Variants {
		w.line("  %-44s %-8d %-9s %-30s %s", variant.Approach, len(variant.Charges),
			dollars(variant.ChargedTotal), variant.LastResponse, variant.Why)
	}
}

// changed lists the parameters whose values differ from the defaults.
func (p Params) changed() string {
	var out []string
	for _, f := range p.fields() {
		if got, _ := f.show(); got != f.initial {
			out = append(out, f.name+" = "+got)
		}
	}
	return strings.Join(out, ", ")
}

// Summary writes one line per scenario result, followed by the number of expectations checked.
func Summary(out io.Writer, results []Result) {
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	w := writer{table}
	w.line("branch\tok\tviolation\tresult\tfixed\tscenario")
	met, all := 0, 0
	for _, r := range results {
		w.line("%s\t%s\t%s\t%s\t%s\t%s", r.ID, choose(r.OK, "✓", "✗"), r.Violation, r.Figure, r.fix(), r.Title)
		for _, c := range r.Checks {
			all++
			if c.OK {
				met++
			}
		}
	}

	_ = table.Flush() // as with every line, a failed write cannot be reported

	writer{out}.line("\n%d branches; %d of %d expected values match.", len(results), met, all)
}
