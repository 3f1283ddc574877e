package story

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/sim"
)

// Line is one line of the timeline. An [Event] consists of one or more lines.
type Line struct {
	// N is the number of the line's event.
	N     int     `json:"n"`
	At    Seconds `json:"at"`
	Where string  `json:"where"`
	// Tag is the step that the line belongs to, such as "A1" or "relay 1". It may be empty.
	Tag string `json:"tag"`
	// Op is the machine-readable kind of the line, such as "claim", "charge" or "lost".
	Op   string `json:"op"`
	What string `json:"what"`
	// place is the position in the trace, which orders simultaneous lines.
	place int
}

// Timeline returns the actors in column order and the lines in chronological order. Both are
// empty for a branch that compares several designs.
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
func (st *stage) addLine(where, tag, op, what string) {
	st.addLineAt(st.w.Trace().Len(), where, tag, op, what)
}

func (st *stage) addLineAt(place int, where, tag, op, what string) {
	st.lines = append(st.lines, Line{
		At:    st.now(),
		place: 2*place + 1,
		Where: st.laneFor(where),
		Tag:   tag,
		Op:    op,
		What:  what,
	})
}

// narrate completes, sorts and numbers the timeline, and stores it in r.
func (st *stage) narrate(r *Result) {
	st.collect()
	slices.SortStableFunc(st.lines, func(a, b Line) int {
		return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.place, b.place))
	})
	st.number()
	r.lines = st.lines
	r.Events = st.events()
	for _, lane := range lanes {
		if slices.ContainsFunc(st.lines, func(l Line) bool { return l.Where == lane }) {
			r.lanes = append(r.lanes, lane)
		}
	}
}

// collect converts new trace events to lines. It must run before the next step begins, while
// each process's tag is still current.
func (st *stage) collect() {
	events := st.w.Trace().Events
	for _, e := range events[st.collected:] {
		if l, ok := st.fromTrace(e); ok {
			st.lines = append(st.lines, l)
		}
	}
	st.collected = len(events)
}

// fromTrace makes a line of a seam event, when the recorder cannot know it.
func (st *stage) fromTrace(e sim.Event) (Line, bool) { //nolint:gocyclo // a case for each kind of event
	l := Line{At: Seconds(e.At), place: 2 * e.N, Where: e.Where, Tag: st.tagOf(e.Where)}
	switch {
	case e.What == "boot" && e.At > 0 && strings.HasPrefix(e.Where, "api"):
		l.Op, l.What = "boot", "restarts"
	case e.How == "crash":
		l.Op, l.What = "crash", "crashes"
	case e.What == "pause" && st.env.twoKeys:
		return Line{}, false // A1 is handed over
	case e.What == "pause":
		l.Op, l.What = "pause", "stands still for "+e.How
	case e.Where == "psp" && e.What == "psp charge" && e.How == "ok":
		l.Where = "PSP"
		l.Op, l.What = st.describeCharge(e.At)
	case e.Where == "psp" && e.What == "psp refund" && e.How == "ok":
		l.Where = "PSP"
		l.Op, l.What = st.describeRefund(e.At)
	case e.Where == "psp" && e.How == "answer lost":
		l.Where, l.Op, l.At, l.What = "network", "lost", Seconds(e.At+st.p.PSPLatency), "the PSP's reply, due now, is lost"
	case e.How == "gave up" && e.What == "psp find refunds":
		l.Op, l.What = "silence", "a search for the refund by our reference has no answer either"
	case e.How == "gave up" && e.What == "psp refund":
		l.Op, l.What = "silence", "the PSP does not answer in time"
	case e.What == "psp charge" && e.How == "gave up":
		l.Op, l.What = "deadline", "the deadline comes before the PSP's reply"
	case e.What == "log append" && e.How == "ok":
		l.Where, l.Op, l.What = "log", "append", "appends "+st.names.show(e.About)
	case e.What == "log commit" && e.How == "ok":
		l.Where, l.Op, l.What = "log", "commit", "commits "+st.names.show(e.About)
	case e.What == "http webhook" && e.How == "arrives":
		l.Where, l.Tag, l.Op, l.What = "webhook", "webhook", "arrive", "evt_1 arrives at "+e.Where
	default:
		return Line{}, false
	}

	return l, true
}

// describeCharge describes how the provider handled the charge request at the given time.
func (st *stage) describeCharge(at time.Duration) (op, what string) {
	for _, c := range st.charges() {
		if c.At == Seconds(at) {
			if c.Key == "" {
				return "charge", "charges " + c.ID + ", " + amount(c.Amount) + ", without a key"
			}
			return "charge", "charges " + c.ID + ", " + amount(c.Amount) + ", key " + c.Key
		}
	}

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

// number assigns event numbers to lines. A line that matches no rule joins the preceding
// event. Without rules, every line is a separate event.
func (st *stage) number() {
	current := 1
	for i, l := range st.lines {
		if st.s.numbers == nil {
			current = i + 1
		}
		for _, rule := range st.s.numbers {
			if (rule.tag == "" || rule.tag == l.Tag) &&
				(rule.ops == nil || slices.Contains(rule.ops, l.Op)) {
				current = rule.n
				break
			}
		}
		st.lines[i].N = current
	}
}

// events merges lines that share an event number.
func (st *stage) events() []Event {
	out := []Event{}
	for _, l := range st.lines {
		i := slices.IndexFunc(out, func(e Event) bool { return e.N == l.N })
		if i < 0 {
			e := Event{N: l.N, At: l.At, Where: l.Where, What: l.text(l.Where)}
			for _, rule := range st.s.numbers {
				if rule.n == l.N && rule.where != "" {
					e.Where, e.What = rule.where, l.text(rule.where)
				}
			}
			out = append(out, e)
			continue
		}
		out[i].What += "; " + l.text(out[i].Where)
	}

	slices.SortStableFunc(out, func(a, b Event) int { return cmp.Compare(a.N, b.N) })
	return out
}

// text returns the line's description, prefixed with its actor if that differs from where.
func (l Line) text(where string) string {
	if l.Where == where || strings.HasPrefix(l.What, l.Where) {
		return l.What
	}
	return l.Where + ": " + l.What
}
