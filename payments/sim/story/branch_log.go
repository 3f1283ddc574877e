package story

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments/sim"
	"github.com/retryproof/retryproof/payments/sim/topic"
)

// transactionalID is the Kafka transactional.id of the outbox relay's producer.
const transactionalID = "relay-1"

// transactionalLog makes the relay a transactional producer, and the worker a read_committed
// consumer.
var transactionalLog = environment{log: &sim.Log{
	Isolation:       topic.ReadCommitted,
	TransactionalID: func(process string) string { return choose(process == "relay", transactionalID, "") },
}}

// logSteps returns the main scenario's steps until the payment settles, followed by three runs of
// the outbox relay and two of a worker. The relay crashes in its first run: crash says whether
// before or after its call named op.
func logSteps(crash, op string) func(Params) []step {
	fault := sim.ScriptedFault{Node: "relay", Op: op, Do: crash}
	return func(p Params) []step {
		return append(lostResponseSteps(p),
			runOnce(p.RelayAt, "relay", "relay 1", fault),
			runOnce(p.RelayAgainAt, "relay", "relay 2"),
			runOnce(p.RelayLastAt, "relay", "relay 3"),
			drain(p.WorkAt, "w1", "work 1"),
			drain(p.RelayLastAt, "w1", "work 2"),
		)
	}
}

var logBranches = []scenario{{
	id:    "K-idempotent",
	alias: "delivered-twice",
	title: "An idempotent producer restarts",
	lesson: "The log deduplicates only within a producer session, and the restarted " +
		"relay has a new one. The inbox prevents a second credit.",
	constraints: mainConstraints,
	world:       environment{log: &sim.Log{}},
	steps:       logSteps(sim.CrashAfter, sim.OpLogAppend),
	measures:    []measure{credited},
	expect:      expectLog(false, false),
}, {
	id:    "K-txn-committed",
	title: "A transactional producer crashes after its commit",
	lesson: "The log's transaction does not cover the outbox row, so the event is " +
		"sent again. The inbox prevents a second credit.",
	constraints: mainConstraints,
	world:       transactionalLog,
	steps:       logSteps(sim.CrashAfter, sim.OpLogCommit),
	measures:    []measure{credited},
	expect:      expectLog(true, false),
}, {
	id:    "K-txn-open",
	title: "A transactional producer crashes before its commit",
	lesson: "The next session aborts the open transaction. Only read_committed " +
		"consumers avoid the duplicate.",
	constraints: mainConstraints,
	world:       transactionalLog,
	steps:       logSteps(sim.CrashBefore, sim.OpLogCommit),
	measures:    []measure{credited},
	expect:      expectLog(true, true),
}}

// readLog records what a new consumer of the Kafka-like log reads at an isolation level. name is the
// level's name in Kafka's configuration.
func (st *stage) readLog(name string, level topic.Isolation) {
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

	st.setFinal(name+" sees", strings.Join(seen, ", "))
}

// expectLog checks the Kafka-like log after the outbox relay has crashed on its first run and
// resent the event once its lease expired. transactional reports whether its producer is
// transactional, and open whether the crash left the first log transaction uncommitted.
func expectLog(transactional, open bool) expectation {
	return func(p Params, r *Result) {
		// sends lists when the relay sends the event. Its first run, which crashes, has an event to
		// send only if the payment has settled. A later run sends it if the payment has settled and no
		// lease from the first run is still held.
		settled := predict(p, byID).settledAt
		sends := choose(settled > p.RelayAt, nil, instants{p.RelayAt})
		for _, at := range []time.Duration{p.RelayAgainAt, p.RelayLastAt} {
			if at >= settled && (len(sends) == 0 || at > p.RelayAt+p.RelayLease) {
				sends = append(sends, at)
				break // this run deletes the outbox row
			}
		}

		// Each send comes from a new producer session and adds a record to the log. committed omits
		// the first run's record if the crash left its transaction open. The worker receives each
		// committed record at its next run, which is at WorkAt or RelayLastAt.
		var all, committed []string
		var deliveries instants
		for i, at := range sends {
			record := fmt.Sprintf("ev_7 (session %d)", i+1)
			if transactional {
				record = fmt.Sprintf("ev_7 (%s, epoch %d)", transactionalID, i)
			}
			all = append(all, record)
			if !open || at != p.RelayAt {
				committed = append(committed, record)
				deliveries = append(deliveries, choose(at > p.WorkAt, p.RelayLastAt, p.WorkAt))
			}
		}

		r.expectFinal("read_uncommitted sees", strings.Join(all, ", "))
		r.expectFinal("read_committed sees", strings.Join(committed, ", "))
		r.check("deliveries", r.times("receive"), deliveries)

		// Only the first delivery causes a push notification.
		r.check("pushes", r.times("push"), deliveries[:min(1, len(deliveries))])
		expectEnd(p, r)
		r.expectTotal(p, 1)
		r.expectViolation("none")
	}
}
