package sim

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/patterns/notify"
)

// A node's loop looks for work when there may be some. In production it looks every few
// milliseconds and mostly finds nothing; here the world knows, from what went through
// its seams, when the next thing can become due. Now and then a node looks all the
// same, so that faults meet such looks, too, and so that nothing depends on the world
// being right: it only makes looks rarer.

// rows are the events in the outbox, in the order in which they were stored.
type rows []outRow

type outRow struct {
	id, group string
	// free is when a relay may claim it, by the clocks.
	free time.Time
}

// at is the place of an event, -1 when it is not there.
func (r rows) at(id string) int {
	return slices.IndexFunc(r, func(o outRow) bool { return o.id == id })
}

// finished: a relay has given its batch back, but for what it had lost.
func (w *World) finished(f outbox.FinishParams, lost []outbox.Row) {
	for _, row := range f.Batch {
		same := func(r outbox.Row) bool { return r.ID == row.ID }
		i := w.rows.at(row.ID)
		if i < 0 || slices.ContainsFunc(lost, same) {
			continue
		}
		if slices.ContainsFunc(f.Sent, same) || slices.ContainsFunc(f.Parked, func(d outbox.Failure) bool { return same(d.Row) }) {
			w.rows = slices.Delete(w.rows, i, i+1)
			continue
		}
		w.rows[i].free = time.Time{}
		for _, d := range f.Failed {
			if same(d.Row) {
				w.rows[i].free = d.NextAt
			}
		}
	}
	w.stir("relay")
}

// stored: a settlement has moved and brought events.
func (w *World) stored(s effect.TransitionParams) {
	for _, e := range s.Events {
		w.rows = append(w.rows, outRow{id: e.ID, group: e.Group})
	}
	if len(s.Events) > 0 {
		w.stir("relay")
	}
}

// claimed: a relay has leased events.
func (w *World) claimed(c outbox.ClaimParams, got []outbox.Row) {
	for _, r := range got {
		if i := w.rows.at(r.ID); i >= 0 {
			w.rows[i].free = c.Until.Add(clock.Precision)
		}
	}
}

// overdue is when a notification that nobody has tried is due.
const overdue = 5 * time.Minute

// notice is a notification that is not sent yet.
type notice struct {
	key notify.Key
	// due is when the notifier may claim it, by the clocks.
	due time.Time
}

// intended: messages were applied that are to be announced.
func (w *World) intended(intents []notify.Record) {
	for _, i := range intents {
		w.notices = append(w.notices, notice{i.Key, i.CreatedAt.Add(overdue)})
	}
	w.stir("notifier")
}

// postponed: a notification is due at another time.
func (w *World) postponed(k notify.Key, due time.Time) {
	for i := range w.notices {
		if w.notices[i].key == k {
			w.notices[i].due = due
		}
	}
	w.stir("notifier")
}

// announced: a notification needs nobody any more.
func (w *World) announced(k notify.Key) {
	w.notices = slices.DeleteFunc(w.notices, func(n notice) bool { return n.key == k })
}

// guarded: a guard is now as given; a final one needs nobody.
func (a *auditor) guarded(f *facts, g *effect.Guard) {
	f.state = g.State
	if g.State.Final() {
		a.unfinished = remove(a.unfinished, f)
		return
	}
	if !slices.Contains(a.unfinished, f) {
		a.unfinished = append(a.unfinished, f)
	}
	f.due = g.Until.Add(a.w.margin)
	if g.State == effect.Unknown && g.NextAt.After(f.due) {
		f.due = g.NextAt
	}
	a.w.stir("resolver")
}

// released: a guard is gone, as if it had never been.
func (a *auditor) released(id string) {
	a.unfinished = slices.DeleteFunc(a.unfinished, func(f *facts) bool { return f.id == id })
}

// anyUnknown reports that a person would find something in the list of what is UNKNOWN.
func (a *auditor) anyUnknown() bool {
	return slices.ContainsFunc(a.unfinished, func(f *facts) bool { return f.state == effect.Unknown })
}

// due is when there may be work for a node, in true time; false when nothing is known
// of.
func (w *World) due(n *Node) (time.Duration, bool) {
	var when time.Time
	var some bool
	earliest := func(t time.Time) {
		if !some || t.Before(when) {
			when, some = t, true
		}
	}
	switch n.Role {
	case "relay":
		for i, o := range w.rows { // an event waits for those of its group before it
			if !slices.ContainsFunc(w.rows[:i], func(before outRow) bool { return before.group == o.group }) {
				earliest(o.free)
			}
		}
	case "resolver":
		for _, f := range w.audit.unfinished {
			if f.state == effect.Unknown || !w.options.Config.ResolveUnknownOnly {
				earliest(f.due)
			}
		}
	case "notifier":
		for _, o := range w.notices {
			earliest(o.due)
		}
	case "totals":
		return w.now, w.now < w.countUntil
	case "worker":
		if when, some = w.places[n.region].queue.NextDue(); some {
			return when.Sub(Epoch), true // by the queue's clock, which is right
		}
	}
	if !some {
		return 0, false
	}
	return n.p.trueTime(when.Add(2 * clock.Precision)), true
}

// look is when a resting node may look next.
func (w *World) look(n *Node) time.Duration {
	at := n.restless
	if due, some := w.due(n); some {
		at = min(at, due)
	}
	return max(at, n.notBefore)
}

// stir lets the resting nodes of a role look earlier, when there is reason to.
func (w *World) stir(role string) {
	for _, n := range w.nodes {
		if n.Role != role || n.resting == nil || n.p.dead {
			continue
		}
		if at := w.look(n) + n.lag; at < n.resting.wake.at {
			w.drop(n.resting.wake)
			n.resting.wake = w.at(at, n.resting, nil)
		}
	}
}

// rest parks a node's loop until there is reason to look, for the given pause at least.
func (w *World) rest(n *Node, p *Process, pause time.Duration) {
	most := cmp.Or(w.options.Restless, time.Minute)
	n.notBefore, n.restless = w.now+pause, w.now+w.upTo(most)
	if w.healed {
		n.restless += 10 * most
	}
	if n.lag = 0; w.rand.IntN(2) == 0 { // who is faster differs: of two nodes, and of resolver and buyers
		n.lag = w.upTo(time.Second)
		if n.Role == "resolver" {
			n.lag *= 20
		}
	}
	for at := w.look(n); at > w.now; at = w.look(n) {
		n.resting = w.current
		w.sleep(at + n.lag - w.now)
		n.resting = nil
		p.resumeAfterPause()
	}
}

// Step is what the loop of the node's present life does, once; nil for the API.
func (n *Node) Step() func(context.Context) (int, error) {
	s := n.System
	return map[string]func(context.Context) (int, error){
		"relay":    func(ctx context.Context) (int, error) { return s.RelayOnce(ctx, 0) },
		"worker":   s.WorkOnce,
		"resolver": s.ResolveOnce,
		"notifier": s.NotifyOnce,
		"totals":   s.TotalsOnce,
	}[n.Role]
}

// startLoop runs the node's step again and again, with rests between.
func (w *World) startLoop(n *Node) {
	step, p := n.Step(), n.p
	w.Go(p, w.upTo(50*time.Millisecond), func() {
		const shortest, afterError, longest = 50 * time.Millisecond, time.Second, 2 * time.Minute
		pause := shortest
		for {
			w.rest(n, p, pause)
			done, err := step(background)
			due, some := w.due(n)
			switch {
			case done > 0 || !some || due > w.now:
				pause = shortest
			case err != nil:
				pause = min(16*pause, afterError)
			default: // it does not find what is due
				pause = min(16*pause, longest)
			}
		}
	})
}
