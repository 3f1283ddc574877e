package story

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"
)

// Text writes a human-readable report: the timeline, snapshots, responses, totals and
// expectations.
func (r *Result) Text(out io.Writer) {
	w := &writer{out: out}
	w.line("%s — %s", r.ID, r.Title)
	w.line("%s", r.Lesson)
	if changed := r.params.changed(); changed != "" {
		w.line("With %s.", changed)
	}

	r.timeline(w)
	r.variants(w)
	r.snapshots(w)
	r.responseTable(w)
	r.count(w)
	r.idTable(w)
	w.line("")
	w.line("Expectations, computed from the parameters ([G]: prescribed by the reference scenario)")
	for _, c := range r.Checks {
		mark, kind := "✓", "   "
		if c.Given {
			kind = "[G]"
		}
		if c.OK {
			w.line("  %s %s %s: %s", mark, kind, c.What, c.Got)
		} else {
			w.line("  ✗ %s %s: %s — expected %s", kind, c.What, c.Got, c.Want)
		}
	}

	w.line("")
}

type writer struct{ out io.Writer }

func (w *writer) line(format string, args ...any) {
	_, _ = io.WriteString(w.out, strings.TrimRight(fmt.Sprintf(format, args...), " ")+"\n") // best effort
}

// timeline writes the timeline with one column per actor. Each heading is on its own line, to keep
// the columns narrow.
func (r *Result) timeline(w *writer) {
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

		var b strings.Builder
		for _, lane := range r.lanes {
			if lane == l.Where {
				b.WriteString("● ")
			} else {
				b.WriteString("│ ")
			}
		}

		w.line("  %2s %9s  %s %-9s %s", n, l.At, b.String(), l.Where, l.What)
	}
}

// snapshots writes a table with one column per snapshot.
func (r *Result) snapshots(w *writer) {
	if len(r.Snapshots) == 0 {
		return
	}
	names := slices.SortedFunc(maps.Keys(r.Snapshots), func(a, b string) int {
		return cmp.Or(cmp.Compare(r.Snapshots[a].At, r.Snapshots[b].At), cmp.Compare(a, b))
	})
	rows := []struct {
		name string
		of   func(*Snapshot) string
	}{
		{"at", func(s *Snapshot) string { return s.At.String() }},
		{"ledger", func(s *Snapshot) string { return s.Ledger }},
		{"key record", func(s *Snapshot) string { return s.KeyRecord.State }},
		{"  holds", func(s *Snapshot) string { return s.KeyRecord.Holds }},
		{"  expires", func(s *Snapshot) string {
			if expires := cmp.Or(s.KeyRecord.Until, s.KeyRecord.ExpiresAt); expires > 0 {
				return expires.String()
			}
			return ""
		}},
		{
			"charges",
			func(s *Snapshot) string { return fmt.Sprintf("%d, %s", s.Charges, dollars(s.ChargedTotal)) },
		},
		{"PSP requests", func(s *Snapshot) string { return fmt.Sprint(s.PSPRequests) }},
		{"outbox rows", func(s *Snapshot) string { return fmt.Sprint(s.OutboxRows) }},
		{
			"sends/messages",
			func(s *Snapshot) string { return fmt.Sprintf("%d/%d", s.Queue.Sends, s.Queue.Stored) },
		},
		{"m1", func(s *Snapshot) string { return amount(s.Balances[merchant]) }},
		{"notification", func(s *Snapshot) string { return s.Intent }},
		{
			"shown/alerts",
			func(s *Snapshot) string {
				return fmt.Sprintf("%d/%d", s.Notifications.Shown, s.Notifications.Alerts)
			},
		},
		{"last response", func(s *Snapshot) string { return s.LastResponse }},
	}
	w.line("")
	text := fmt.Sprintf("  %-15s", "Snapshots")
	for _, name := range names {
		text += fmt.Sprintf(" %-17s", name)
	}

	w.line("%s", text)
	for _, row := range rows {
		text := fmt.Sprintf("  %-15s", row.name)
		for _, name := range names {
			text += fmt.Sprintf(" %-17s", row.of(r.Snapshots[name]))
		}
		w.line("%s", text)
	}
}

func (r *Result) responseTable(w *writer) {
	if len(r.Responses) == 0 {
		return
	}
	w.line("")
	w.line("  Responses")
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

func (r *Result) count(w *writer) {
	w.line("")
	for i, e := range r.Finals {
		if i == 0 {
			w.line("  Final state")
		}
		w.line("    %s: %s", e.Name, e.Value)
	}

	if len(r.Variants) > 0 || len(r.Finals) > 0 && len(r.Charges) == 0 && len(r.Payments) == 0 {
		return
	}

	credits, debits := int64(0), ""
	for _, c := range r.Credits {
		if credits++; c.Amount < 0 {
			credits, debits = credits-1, ", 1 debit"
		}
	}

	w.line("  Totals: %d %s, %s; %d %s%s; m1 %s; %d shown, %d %s; violation: %s", len(r.Charges),
		plural(int64(len(r.Charges)), "charge"), dollars(r.ChargedTotal),
		credits, plural(credits, "credit"), debits, amount(r.Balances[merchant]),
		r.Notifications.Shown, r.Notifications.Alerts, plural(r.Notifications.Alerts, "alert"),
		r.Violation)
	w.line("    charges: %s", chargeList(r.Charges))
	w.line("    credits: %s", creditList(r.Credits))
	for _, f := range r.Refunds {
		w.line("    refund %s: %s; at the PSP %s (%s) %s at %s, requested %d times", f.ID, f.State,
			f.PSPID, f.Key, amount(f.Amount), f.At, f.Requests)
	}
}

// idTable writes the real ID of each display name.
func (r *Result) idTable(w *writer) {
	if len(r.IDs) < 2 {
		return
	}
	w.line("")
	w.line("  IDs")
	for _, n := range r.IDs {
		w.line("    %-13s %s", n.Name, n.ID)
	}
}

// variants writes the table that compares designs, if the scenario has one.
func (r *Result) variants(w *writer) {
	if len(r.Variants) == 0 {
		return
	}
	w.line("")
	w.line("  %-44s %-8s %-9s %-30s %s", "approach", "charges", "charged", "last response", "why")
	for _, variant := range r.Variants {
		w.line("  %-44s %-8d %-9s %-30s %s", variant.Approach, len(variant.Charges),
			dollars(variant.ChargedTotal), variant.LastResponse, variant.Why)
	}
}

// changed lists the parameters whose values differ from [Defaults].
func (p Params) changed() string {
	var out []string
	for _, f := range p.fields() {
		if got := f.show(); got != f.initial {
			out = append(out, f.name+" = "+got)
		}
	}
	return strings.Join(out, ", ")
}

// Summary writes one line per scenario result, followed by the number of expectations checked.
func Summary(out io.Writer, results []Result) {
	w := &writer{out: out}
	w.line("%-16s %-4s %-7s %-9s %-8s %-7s %-7s %s", "branch", "ok", "charges", "charged", "m1",
		"shown", "alerts", "scenario")
	given, met, all := 0, 0, 0
	for _, r := range results {
		mark := "✓"
		if !r.OK {
			mark = "✗"
		}

		m1 := amount(r.Balances[merchant])
		if len(r.Payments) == 0 && r.Balances[merchant] == 0 {
			m1 = "–" // the branch has no merchant
		}

		w.line("%-16s %-4s %-7d %-9s %-8s %-7d %-7d %s", r.ID, mark, len(r.Charges),
			dollars(r.ChargedTotal), m1, r.Notifications.Shown, r.Notifications.Alerts, r.Title)
		for _, c := range r.Checks {
			all++
			if c.Given {
				given++
				if c.OK {
					met++
				}
			}
		}
	}

	w.line("")
	w.line("%d branches; %d of %d [G] values match; %d expectations in total.", len(results), met,
		given, all)
}
