package story

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments/sim"
)

// Line is one line of a scenario's timeline: one action of one actor, such as the phone or a
// server. An [Event] consists of one or more lines.
type Line struct {
	// N is the number of the [Event] that the line belongs to.
	N     int     `json:"n"`
	At    Seconds `json:"at"`
	Where string  `json:"where"`
	// Tag is the label of the scenario step that the line belongs to, such as "A1" (the first
	// request) or "relay 1". It may be empty.
	Tag string `json:"tag"`
	// Op is the machine-readable kind of the line, such as "claim", "charge" or "lost".
	Op   string `json:"op"`
	What string `json:"what"`
	// place orders lines that have the same time. It is derived from the number of events in the
	// simulator's trace when the line's action occurred.
	place int
}

// Timeline returns the actors in column order and the lines in chronological order. Both are empty
// for a scenario that compares several designs.
func (r *Result) Timeline() (actors []string, lines []Line) {
	return append([]string{}, r.lanes...), append([]Line{}, r.lines...)
}

// lanes lists all timeline columns in display order.
var lanes = []string{"phone", "network", "api-1", "api-2", "keys", "ledger", "PSP", "resolver",
	"webhook", "relay", "log", "queue", "w1", "w2", "screen", "billing", "cache", "post", "mailbox",
	"saga log", "airline", "naive",
	"stream job", "sink", "recount", "operator", "api R2", "keys R2", "ledger R2", "resolver R2",
	"relay R2", "queue R2", "w R2"}

// addLine adds a timeline line at the current time.
func (st *stage) addLine(where, tag, op, format string, args ...any) {
	st.addLineAt(st.w.Trace().Len(), where, tag, op, format, args...)
}

// addLineAt adds a timeline line at the current time. place orders it among the lines of that time: it
// is the number of events that the simulator's trace had when the line's action occurred. The line for
// trace event n sorts at position 2n, so position 2·place + 1 lies between two trace events.
func (st *stage) addLineAt(place int, where, tag, op, format string, args ...any) {
	st.lines = append(st.lines, Line{
		At:    st.now(),
		place: 2*place + 1,
		Where: st.laneFor(where),
		Tag:   tag,
		Op:    op,
		What:  fmt.Sprintf(format, args...),
	})
}

// narrate adds the remaining trace events to the scenario's timeline, sorts its lines by time,
// groups them into numbered events and stores them in r.
func (st *stage) narrate(r *Result, rules []eventRule) {
	st.collect()
	slices.SortStableFunc(st.lines, func(a, b Line) int {
		return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.place, b.place))
	})
	number(st.lines, rules)
	r.lines = st.lines
	r.Events = events(st.lines, rules)
	for _, lane := range lanes {
		if slices.ContainsFunc(st.lines, func(l Line) bool { return l.Where == lane }) {
			r.lanes = append(r.lanes, lane)
		}
	}
}

// collect converts new trace events to timeline lines. It must run before the next step begins,
// because it labels each line with its process's current step.
func (st *stage) collect() {
	events := st.w.Trace().Events
	for _, e := range events[st.collected:] {
		if l, ok := st.fromTrace(e); ok {
			st.lines = append(st.lines, l)
		}
	}
	st.collected = len(events)
}

// fromTrace converts an event of the simulator's trace to a timeline line. It returns false if the
// timeline omits that kind of event.
func (st *stage) fromTrace(e sim.Event) (Line, bool) {
	l := Line{At: Seconds(e.At), place: 2 * e.N, Where: e.Process, Tag: st.tagOf(e.Process)}

	switch {
	case e.Op == sim.OpPause && !st.env.twoKeys: // with two keys, pauses only model latency
		l.Op, l.What = "pause", "pauses for "+e.Outcome
	case e.Outcome == sim.OutcomeCrash:
		l.Op, l.What = "crash", "crashes"
	case e.Outcome == sim.OutcomeOK:
		st.describeSuccess(e, &l)
	case e.Outcome == sim.OutcomeTimedOut:
		l.Op, l.What = describeTimeout(e)
	case e.Outcome == sim.OutcomeResponseLost && e.Process == sim.ProcessorName:
		l.At += Seconds(st.p.PSPLatency) // when it would have arrived
		l.Where, l.Op, l.What = "network", "lost", "the PSP's response is lost"
	case e.Outcome == sim.OutcomeArrived && e.Op == sim.OpWebhook:
		l.Where, l.Tag = "webhook", "webhook"
		l.Op, l.What = "arrive", "evt_1 arrives at "+e.Process
	}
	return l, l.Op != ""
}

// describeSuccess fills in the timeline line l for the successful call e. It leaves l.Op empty if
// the timeline omits that kind of call.
func (st *stage) describeSuccess(e sim.Event, l *Line) {
	switch e.Op {
	case sim.OpBoot:
		// Other roles are restarted by their next step, which adds the line.
		if e.At > 0 && st.w.Node(e.Process).Role == "api" {
			l.Op, l.What = "boot", "restarts"
		}
	case sim.OpPSPCharge:
		l.Where = "PSP"
		l.Op, l.What = st.describeCharge(e.At)
	case sim.OpPSPRefund:
		l.Where = "PSP"
		l.Op, l.What = st.describeRefund(e.At)
	case sim.OpLogAppend:
		l.Where, l.Op, l.What = "log", "append", "appends "+st.names.show(e.Subject)
	case sim.OpLogCommit:
		l.Where, l.Op, l.What = "log", "commit", "commits "+st.names.show(e.Subject)
	}
}

// describeTimeout describes a provider call that timed out.
func describeTimeout(e sim.Event) (op, what string) {
	switch e.Op {
	case sim.OpPSPCharge:
		return "deadline", "the deadline expires before the PSP responds"
	case sim.OpPSPRefund:
		return "silence", "the refund call times out"
	case sim.OpPSPFindRefunds:
		return "silence", "the lookup by reference also times out"
	}
	return "", ""
}

// describeCharge returns the timeline's Line.Op and Line.What for the charge request that the
// payment provider handled at the given time: a new charge, a decline or a replay.
func (st *stage) describeCharge(at time.Duration) (op, what string) {
	for _, c := range st.charges() {
		if c.At == Seconds(at) {
			key := choose(c.Key == "", "without a key", "key "+c.Key)
			return "charge", fmt.Sprintf("charges %s, %s, %s", c.ID, dollars(c.Amount), key)
		}
	}

	// The request made no new charge. It was declined if the scenario asked for a decline, or if there
	// is no earlier charge that it could have replayed.
	if len(st.charges()) == 0 || st.declineNext {
		st.declineNext = false
		st.declined++
		if st.declined == 1 {
			return "decline", "declines the card"
		}
		return "decline", "duplicate key: replays the decline, no charge"
	}

	return "replay", "duplicate key: replays its response, no new charge"
}

// number assigns event numbers to the timeline's lines. A line that matches no rule joins the
// preceding event. Without rules, every line is a separate event.
func number(lines []Line, rules []eventRule) {
	current := 1
	for i, l := range lines {
		rule := first(rules, func(r eventRule) bool {
			return (r.tag == "" || r.tag == l.Tag) && (r.op == "" || r.op == l.Op)
		})
		current = choose(rules == nil, i+1, cmp.Or(rule.n, current))
		lines[i].N = current
	}
}

// events returns the timeline's events, each made by merging the lines that share an event number.
func events(lines []Line, rules []eventRule) []Event {
	out := []Event{}
	for _, l := range lines {
		if i := slices.IndexFunc(out, func(e Event) bool { return e.N == l.N }); i >= 0 {
			out[i].What += "; " + l.text(out[i].Where)
			continue
		}
		where := cmp.Or(first(rules, func(r eventRule) bool { return r.n == l.N }).where, l.Where)
		out = append(out, Event{N: l.N, At: l.At, Where: where, What: l.text(where)})
	}

	slices.SortStableFunc(out, func(a, b Event) int { return cmp.Compare(a.N, b.N) })
	return out
}

// text returns the line's description, prefixed with the component that acted, as in "relay:
// crashes". It omits the prefix if l.Where equals the argument where or already starts the
// description.
func (l Line) text(where string) string {
	if l.Where == where || strings.HasPrefix(l.What, l.Where) {
		return l.What
	}
	return l.Where + ": " + l.What
}
