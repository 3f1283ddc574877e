package story

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/sim"
	"github.com/retryproof/retryproof/sim/topic"
)

// transactionalID is the Kafka transactional.id of the outbox relay's producer.
const transactionalID = "relay-1"

// levels maps isolation levels to their names in Kafka's configuration.
var levels = map[topic.Isolation]string{
	topic.ReadUncommitted: "read_uncommitted",
	topic.ReadCommitted:   "read_committed",
}

// logSteps returns the main scenario's steps until the payment settles, followed by three runs of
// the outbox relay and two of a worker. crashes is the fault to inject into the relay's first run.
func logSteps(p Params, crashes sim.ScriptedFault) []step {
	return append(lostResponseSteps(p), []step{
		{at: p.ResolveAt, do: doResolve, node: "resolver", tag: "resolve"},
		{at: p.RelayAt, do: doRelay, node: "relay", tag: "relay 1", faults: []sim.ScriptedFault{crashes}},
		{at: p.RelayAgainAt, do: doRelay, node: "relay", tag: "relay 2"},
		{at: p.RelayLastAt, do: doRelay, node: "relay", tag: "relay 3"},
		{at: p.WorkAt, do: doDrain, node: "w1", tag: "work 1"},
		{at: p.RelayLastAt, do: doDrain, node: "w1", tag: "work 2"},
	}...)
}

func logBranches() []scenario {
	transactional := func(Params) environment {
		return environment{
			log: &sim.Log{
				Isolation: topic.ReadCommitted,
				TransactionalID: func(process string) string {
					return map[string]string{"relay": transactionalID}[process]
				},
			},
		}
	}
	return []scenario{{
		id:    "K-idempotent",
		title: "An idempotent producer restarts",
		lesson: "The log deduplicates only within a producer session, and the restarted " +
			"relay has a new one. The inbox prevents a second credit.",
		constraints: mainConstraints,
		world:       func(Params) environment { return environment{log: &sim.Log{}} },
		steps: func(p Params) []step {
			return logSteps(p, sim.ScriptedFault{Node: "relay", Op: sim.OpLogAppend, Do: sim.CrashAfter})
		},
		expect: func(p Params, r *Result, c *checks) { expectLog(p, r, c, "session", false) },
	}, {
		id:    "K-txn-committed",
		title: "A transactional producer crashes after its commit",
		lesson: "The log's transaction does not cover the outbox row, so the event is " +
			"sent again. The inbox prevents a second credit.",
		constraints: mainConstraints,
		world:       transactional,
		steps: func(p Params) []step {
			return logSteps(p, sim.ScriptedFault{Node: "relay", Op: sim.OpLogCommit, Do: sim.CrashAfter})
		},
		expect: func(p Params, r *Result, c *checks) { expectLog(p, r, c, transactionalID, false) },
	}, {
		id:    "K-txn-open",
		title: "A transactional producer crashes before its commit",
		lesson: "The next session aborts the open transaction. Only read_committed " +
			"consumers avoid the duplicate.",
		constraints: mainConstraints,
		world:       transactional,
		steps: func(p Params) []step {
			return logSteps(p, sim.ScriptedFault{Node: "relay", Op: sim.OpLogCommit, Do: sim.CrashBefore})
		},
		expect: func(p Params, r *Result, c *checks) { expectLog(p, r, c, transactionalID, true) },
	}}
}

// readLog records what a new consumer of the Kafka-like log reads at each isolation level.
func (st *stage) readLog() {
	for _, level := range []topic.Isolation{topic.ReadUncommitted, topic.ReadCommitted} {
		var sessions []topic.Session
		var seen []string
		for _, r := range st.w.ReadLog(level) {
			if !slices.Contains(sessions, r.Session) {
				sessions = append(sessions, r.Session)
			}
			by := fmt.Sprintf("session %d", slices.Index(sessions, r.Session)+1)
			if st.env.log.TransactionalID != nil {
				by = fmt.Sprintf("%s, epoch %d", transactionalID, r.Session.Epoch)
			}
			seen = append(seen, fmt.Sprintf("%s (%s)", st.names.show(r.ID), by))
		}

		st.setFinal(levels[level]+" sees", strings.Join(seen, ", "))
	}
}

// expectLog checks the Kafka-like log after the outbox relay has crashed on its first run and
// resent the event once its lease expired. by is the expected name of the records' producer. open
// means that the crash left the first log transaction uncommitted.
func expectLog(p Params, r *Result, c *checks, by string, open bool) {
	settled := predict(p, byID).settledAt
	sends := []time.Duration{p.RelayAt}
	if settled > p.RelayAt {
		sends = nil
	}

	for _, at := range []time.Duration{p.RelayAgainAt, p.RelayLastAt} {
		if at >= settled && (len(sends) == 0 || at > p.RelayAt+p.RelayLease) {
			sends = append(sends, at)
			break // this run deletes the outbox row
		}
	}

	var all []string
	for i := range sends {
		name := fmt.Sprintf("%s, epoch %d", by, i)
		if by != transactionalID {
			name = fmt.Sprintf("%s %d", by, i+1)
		}
		all = append(all, "ev_7 ("+name+")")
	}

	seen, committed := sends, all
	if open && len(sends) > 0 && sends[0] == p.RelayAt {
		seen, committed = sends[1:], all[1:]
	}

	c.given("read_uncommitted sees", r.final("read_uncommitted sees"), strings.Join(all, ", "))
	c.given("read_committed sees", r.final("read_committed sees"), strings.Join(committed, ", "))
	var deliveries []time.Duration
	for _, at := range seen {
		when := p.WorkAt
		if at > p.WorkAt {
			when = p.RelayLastAt
		}
		deliveries = append(deliveries, when)
	}

	c.chosen("deliveries", timeList(r.times("receive")), timeList(deliveries))
	c.chosen("pushes", timeList(r.times("push")), timeList(deliveries[:min(1, len(deliveries))]))
	expectEnd(p, r, c)
	c.given("total charged", r.ChargedTotal, p.Amount)
	c.chosen("invariant violation", r.Violation, "none")
}
