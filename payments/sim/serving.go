package sim

import (
	"context"
	"slices"
	"time"
)

// App.Run polls several times per second, which is too slow for the hours that a simulation can
// cover. So Options.Serve uses it only while faults are injected.

// drawServe makes half of the plans run their background work with App.Run. Those plans get no
// faults in the daily totals job, because such faults need a node that runs only that job.
func (p *Plan) drawServe(r dice) {
	if r.oneIn(2) {
		p.Serve, p.Totals = true, Totals{}
	}
}

// serving reports whether the API nodes do all background work at present.
func (w *World) serving() bool { return w.options.Serve && !w.healed }

// startServing starts a task that calls App.Run in the node's process, until n.stop is called. The
// timeout never expires; it only provides a context that the scheduler can wait on.
func (w *World) startServing(n *Node) {
	ctx, stop := n.p.Clock().WithTimeout(background, forever)
	n.stop = stop

	w.Go(n.p, 0, func() {
		if err := n.System.Run(ctx); err != nil {
			w.audit.violate(ViolationStuck, "the background work of %s has ended: %v", n.Name, err)
		}
		n.stop = nil
		w.counts.Shutdowns++
	})
}

// stopServing shuts App.Run down gracefully on the API nodes, and starts the background loops of
// the other nodes, which take over the remaining work.
func (w *World) stopServing() {
	for _, n := range w.nodes {
		switch {
		case n.inRun():
			n.stop()
		case n.Role != "api" && !n.p.dead:
			w.startLoop(n)
		}
	}
}

// inRun reports whether the node has called App.Run, which has not returned.
func (n *Node) inRun() bool { return n.stop != nil && !n.p.dead }

func (w *World) anyInRun() bool { return slices.ContainsFunc(w.nodes, (*Node).inRun) }

// awaitMessage blocks like a broker's long poll: until a message is due, but at most for wait.
func (q faultyQueue) awaitMessage(ctx context.Context, wait time.Duration) {
	const resolution = 100 * time.Millisecond

	w := q.w
	for end := w.now + wait; w.now < end && ctx.Err() == nil; {
		if at, ok := w.sites[q.p.region].queue.NextDue(); ok && at.Sub(Epoch) <= w.now {
			return
		}
		_ = w.wait(waitable(ctx), min(resolution, end-w.now))
	}
}
