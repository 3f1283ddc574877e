package sim

import (
	"context"
	"errors"
	"strconv"
	"time"
)

var errConnection = errors.New("sim: connection refused")

// Deliver hands the message to a node after the given time: the balancer stamps it, it
// waits as long as it says, and then a task of that node serves it; answered is called
// with the reply as the server wrote it. A node that is dead by then refuses; one that
// dies meanwhile never answers.
func (w *World) Deliver(n *Node, after time.Duration, m Message, answered func(Reply, error)) {
	w.within(after, func() {
		w.stamp(&m)
		w.within(m.Queued, func() {
			if n.p.dead {
				w.note(n.Name, "http "+m.Label, "refused", "")
				answered(Reply{}, errConnection)
				return
			}
			w.Go(n.p, 0, func() { answered(w.serve(n, m), nil) })
		})
	})
}

// within is After, but nothing comes between when there is no time to wait.
func (w *World) within(d time.Duration, run func()) {
	if d > 0 {
		w.After(d, run)
	} else {
		run()
	}
}

// serve lets the node's present life answer the message.
func (w *World) serve(n *Node, m Message) Reply {
	n.p.resumeAfterPause()
	began, event, id := w.now, "http "+m.Label, requested(m)
	w.note(n.Name, event, "arrives", "")
	w.audit.arrived(n.p, id)
	r, err := m.answerBy(n.Handler)
	must(err) // the paths are our own
	r.Began, r.At = began, w.now
	w.note(n.Name, event, strconv.Itoa(r.Status), "")
	w.audit.served(n.p, id, r)
	return r
}

// apiNode picks the API node that the load balancer sends a request to, of all Regions
// when region is -1; nil when none is alive.
func (w *World) apiNode(region int) *Node {
	alive := make([]*Node, 0, 8)
	for _, n := range w.nodes {
		if n.Role == "api" && !n.p.dead && (region < 0 || n.region == region) {
			alive = append(alive, n)
		}
	}
	if len(alive) == 0 {
		return nil
	}
	return alive[w.rand.IntN(len(alive))]
}

// Exchange sends a message from a process that is not part of the system and waits
// for the answer, up to the timeout. False is no answer: nobody knows.
func (w *World) Exchange(p *Process, m Message, timeout time.Duration) (reply Reply, ok bool) {
	answer := &future{w: w}
	send := func(m Message, copied bool) {
		n := w.apiNode(-1)
		if n == nil || w.chance(w.chaos.Refuse) {
			w.note("net", "http "+m.Label, "lost", "")
			return
		}
		m.Queued = w.queued(m.Label)
		w.Deliver(n, 0, m, func(r Reply, err error) {
			if err == nil {
				w.audit.answered(m, r, r.Began)
			}
			if copied || w.chance(w.chaos.Lose) {
				w.counts.LostReplies++
				return
			}
			w.After(w.oneWay(), func() { reply, ok = r, err == nil; answer.resolve() })
		})
	}
	w.After(w.oneWay(), func() { send(m, false) })
	if w.copied() {
		w.After(w.oneWay()+w.extent(4*time.Second), func() { send(m, true) })
	}
	answer.await(background, p, timeout)
	return reply, ok
}

// oneWay is how long the network takes.
func (w *World) oneWay() time.Duration {
	d := w.latency("net")
	if w.chance(w.chaos.Slow) {
		d += w.extent(w.chaos.MaxSlow)
	}
	return d
}

// future is an answer on its way.
type future struct {
	w       *World
	done    bool
	waiting *task
}

// resolve brings the answer; whoever waits goes on now.
func (f *future) resolve() {
	if f.done {
		return
	}
	f.done = true
	if f.waiting != nil {
		f.w.wakeEarly(f.waiting, errAnswered)
	}
}

var errAnswered = errors.New("sim: answered")

// await parks until the answer is there, the context ends or patience does; it
// reports whether the answer came.
func (f *future) await(ctx context.Context, p *Process, patience time.Duration) bool {
	if !f.done {
		f.waiting = f.w.current
		_ = f.w.wait(waitable(ctx), patience)
		f.waiting = nil
	}
	p.resumeAfterPause()
	return f.done
}
