package story

import (
	"cmp"
	"slices"
	"time"

	"github.com/retryproof/retryproof/payments/sim"
)

// stepGap is the delay that scenarios leave between an event and a step that depends on it, so that
// their order is fixed.
const stepGap = 450 * time.Millisecond

// step is one timed action of a scenario.
type step struct {
	at  time.Duration
	run func(*stage)
}

// send returns the step that sends a request to the payment service.
func send(at time.Duration, q request) step {
	return step{at, func(st *stage) { st.send(q) }}
}

// pay returns the step in which the phone sends the payment request with its first key (K1).
func pay(at time.Duration, node, tag string) step { return send(at, request{node: node, tag: tag}) }

// duplicate returns the step in which the network delivers a duplicate of the first request.
func duplicate(at time.Duration, node string) step {
	return send(at, request{kind: networkCopy, node: node, tag: "A1′"})
}

// runOnce returns the step in which a node does its background work once: the resolver recovers
// unknown outcomes, the relay publishes one batch, or a worker handles one message.
func runOnce(at time.Duration, node, tag string, faults ...sim.ScriptedFault) step {
	return step{at, func(st *stage) { st.work(node, tag, 1, faults) }}
}

// drain returns the step in which a worker handles every message that the queue can deliver.
func drain(at time.Duration, node, tag string) step {
	const limit = 20 // more messages than any scenario sends
	return step{at, func(st *stage) { st.work(node, tag, limit, nil) }}
}

// resend returns the step in which a worker's process looks for notifications that are due, as it
// does continually in production.
func resend(at time.Duration, node, tag string) step {
	return step{at, func(st *stage) {
		n := st.w.Node(node)
		st.tags[node] = tag
		st.w.Go(n.Process(), 0, func() { st.sendNotifications(n) })
	}}
}

// sendNotifications runs one turn of the task that sends the notifications.
func (st *stage) sendNotifications(n *sim.Node) {
	_, err := n.System.NotifyOnce(background)
	st.recordErr(err)
}

// snapshot returns the step that records the state of every component under name. The report labels
// the snapshot with the time at. It is taken delay later, so that a request sent at that time can
// finish first.
func snapshot(at time.Duration, name string, delay time.Duration) step {
	return step{at + delay, func(st *stage) { st.snaps[name] = st.snapshot(at) }}
}

// runSteps runs the steps in chronological order.
func (st *stage) runSteps(steps ...step) {
	slices.SortStableFunc(steps, func(a, b step) int { return cmp.Compare(a.at, b.at) })
	for _, s := range steps {
		st.runAt(s.at, func() { s.run(st) })
	}

	// Let the last step finish, but stop before the provider's next webhook.
	st.runUntil(st.w.Now() + 4*st.p.PSPLatency + 4*st.p.Network + time.Second)
}

// work restarts the named node if it has crashed, and runs its background work until none is left,
// at most limit times.
func (st *stage) work(node, tag string, limit int, faults []sim.ScriptedFault) {
	st.w.Unscript(node) // drop faults that an earlier step did not trigger
	st.w.Script(faults...)
	n := st.w.Node(node)
	if n.Process().Dead() {
		st.w.Reboot(n)
		st.addLine(node, tag, "boot", "restarts%s", choose(st.env.log != nil, " with a new producer session", ""))
	}

	st.tags[node] = tag
	once := n.Step()
	st.w.Go(n.Process(), 0, func() {
		total, linesBefore := 0, len(st.lines)
		for range limit {
			done, err := once(background)
			st.recordErr(err)
			total += done
			if done == 0 {
				break
			}
		}
		if total == 0 && len(st.lines) == linesBefore {
			st.addLine(node, tag, "nothing", "finds nothing to do")
		}
	})
}
