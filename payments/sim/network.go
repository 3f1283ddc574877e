package sim

import (
	"context"
	"errors"
	"strconv"
	"time"
)

var errConnection = errors.New("sim: connection refused")

// Deliver sends the HTTP request m to node n. After the given delay, the load balancer adds its
// arrival time and holds it for m.Queued. responded receives the response, or an error if the node
// is down. It is never called if the node crashes while handling the request.
func (w *World) Deliver(n *Node, after time.Duration, m Message, responded func(Reply, error)) {
	w.within(after, func() {
		w.stamp(&m)
		w.within(m.Queued, func() {
			if n.p.dead {
				w.record(n.Name, OpHTTP+m.Label, OutcomeRejected, "")
				responded(Reply{}, errConnection)
				return
			}
			w.Go(n.p, 0, func() { responded(w.serve(n, m), nil) })
		})
	})
}

// within schedules run after d, like [Scheduler.After], but calls it synchronously if d is 0.
func (w *World) within(d time.Duration, run func()) {
	if d > 0 {
		w.After(d, run)
	} else {
		run()
	}
}

// serve runs the node's handler on m, and reports the request and its response to the trace and the
// auditor.
func (w *World) serve(n *Node, m Message) Reply {
	n.p.resumeAfterPause()
	began, event, id := w.now, OpHTTP+m.Label, requested(m)
	w.record(n.Name, event, OutcomeArrived, "")
	w.audit.arrived(n.p, id)

	r, err := m.serveWith(n.Handler)
	must(err) // the simulator only builds valid URLs
	r.Began, r.At = began, w.now

	w.record(n.Name, event, strconv.Itoa(r.Status), "")
	w.audit.served(n.p, id, r)
	// Without App.Run, nothing else would retry a result that the handler failed to store.
	if !w.serving() {
		w.storeResults(n)
	}
	return r
}

// apiNode picks a running API node in a Region, or in any Region if region is -1. It returns nil
// if there is none.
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
	return oneOf(w.rand, alive...)
}

// exchange sends m from the client process p through the faulty network and waits for the response.
// If ok is false, there was no response within the timeout and the outcome is unknown.
func (w *World) exchange(p *Process, m Message, timeout time.Duration) (reply Reply, ok bool) {
	const anyRegion = -1
	var response future

	// The response to a duplicate that the network made never reaches the client.
	send := func(m Message, duplicated bool) {
		n := w.apiNode(anyRegion)
		if n == nil || w.chance(w.chaos.Reject) {
			w.record("net", OpHTTP+m.Label, OutcomeRequestLost, "")
			return
		}
		m.Queued = w.queued(m.Label)
		w.Deliver(n, 0, m, func(r Reply, err error) {
			if err == nil {
				w.audit.responded(m, r)
			}
			if duplicated || w.chance(w.chaos.Lose) {
				w.counts.LostReplies++
				return
			}
			w.After(w.oneWay(), func() { reply, ok = r, err == nil; response.resolve() })
		})
	}

	w.After(w.oneWay(), func() { send(m, false) })
	if w.duplicated() {
		w.After(w.oneWay()+w.extent(4*time.Second), func() { send(m, true) })
	}
	response.await(background, p, timeout)
	return reply, ok
}

// oneWay returns a random one-way network latency, including any delay from Chaos.Slow.
func (w *World) oneWay() time.Duration {
	d := w.latency("net")
	if w.chance(w.chaos.Slow) {
		d += w.extent(w.chaos.MaxSlow)
	}
	return d
}

// future lets one task wait for a response.
type future struct {
	done    bool
	waiting *task
}

// resolve completes the future and wakes the waiting task.
func (f *future) resolve() {
	f.done = true
	if f.waiting != nil {
		f.waiting.process.scheduler.wakeEarly(f.waiting, errResolved)
	}
}

var errResolved = errors.New("sim: future resolved")

// await blocks until the future resolves, ctx ends or the timeout passes. It reports whether the
// future resolved.
func (f *future) await(ctx context.Context, p *Process, timeout time.Duration) bool {
	if !f.done {
		f.waiting = p.scheduler.current
		_ = p.scheduler.wait(waitable(ctx), timeout)
		f.waiting = nil
	}
	p.resumeAfterPause()
	return f.done
}
