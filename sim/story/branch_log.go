package story

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/sim"
	"github.com/retryproof/retryproof/sim/topic"
)

// transactionalID is the relay's in the branches with transactions.
const transactionalID = "relay-1"

// The levels of isolation, as readers set them.
var levels = map[topic.Isolation]string{topic.ReadUncommitted: "read_uncommitted", topic.ReadCommitted: "read_committed"}

// logSteps are events 1 to 11, and then a relay that dies once.
func logSteps(p Params, dies sim.ScriptedFault) []step {
	return append(graySteps(p), []step{
		{at: p.ResolveAt, do: doResolve, who: "resolver", tag: "resolve"},
		{at: p.RelayAt, do: doRelay, who: "relay", tag: "relay 1", faults: []sim.ScriptedFault{dies}},
		{at: p.RelayAgainAt, do: doRelay, who: "relay", tag: "relay 2"},
		{at: p.RelayLastAt, do: doRelay, who: "relay", tag: "relay 3"},
		{at: p.WorkAt, do: doDrain, who: "w1", tag: "work 1"},
		{at: p.RelayLastAt, do: doDrain, who: "w1", tag: "work 2"},
	}...)
}

func logBranches() []scenario {
	transactional := func(Params) setting {
		return setting{log: &sim.Log{Isolation: topic.ReadCommitted, TransactionalID: func(process string) string {
			return map[string]string{"relay": transactionalID}[process]
		}}}
	}
	return []scenario{{
		id: "K-idempotent", title: "An idempotent producer restarts",
		moral: "The log drops what a producer repeats within its session. The restarted relay has a new one; the inbox credits once.",
		needs: mainNeeds,
		world: func(Params) setting { return setting{log: &sim.Log{}} },
		steps: func(p Params) []step {
			return logSteps(p, sim.ScriptedFault{Node: "relay", Op: "log append", Do: "crash-after"})
		},
		expect: func(p Params, r *Result, c *checks) { expectLog(p, r, c, "session", false) },
	}, {
		id: "K-txn-committed", title: "A transactional producer dies after its commit",
		moral: "The transaction covers the log. The outbox row that is sent again lies outside of it; the inbox credits once.",
		needs: mainNeeds, world: transactional,
		steps: func(p Params) []step {
			return logSteps(p, sim.ScriptedFault{Node: "relay", Op: "log commit", Do: "crash-after"})
		},
		expect: func(p Params, r *Result, c *checks) { expectLog(p, r, c, transactionalID, false) },
	}, {
		id: "K-txn-open", title: "A transactional producer dies before its commit",
		moral: "The next session aborts what was left open. Only readers of what is committed are spared the repeat.",
		needs: mainNeeds, world: transactional,
		steps: func(p Params) []step {
			return logSteps(p, sim.ScriptedFault{Node: "relay", Op: "log commit", Do: "crash-before"})
		},
		expect: func(p Params, r *Result, c *checks) { expectLog(p, r, c, transactionalID, true) },
	}}
}

// readLog writes down what new readers of the log see at the end.
func (st *stage) readLog() {
	for _, level := range []topic.Isolation{topic.ReadUncommitted, topic.ReadCommitted} {
		var sessions []topic.Session
		var seen []string
		for _, r := range st.w.ReadLog(level) {
			if !slices.Contains(sessions, r.Session) {
				sessions = append(sessions, r.Session)
			}
			by := fmt.Sprintf("session %d", slices.Index(sessions, r.Session)+1)
			if st.setting.log.TransactionalID != nil {
				by = fmt.Sprintf("%s, epoch %d", transactionalID, r.Session.Epoch)
			}
			seen = append(seen, fmt.Sprintf("%s (%s)", st.names.show(r.ID), by))
		}
		st.end(levels[level]+" sees", strings.Join(seen, ", "))
	}
}

// expectLog follows a relay that dies at its first look, if there is something to send,
// and sends again when its lease is over. by names the producer; open says that its first
// transaction is never committed.
func expectLog(p Params, r *Result, c *checks, by string, open bool) {
	settled := predict(p, byID).settledAt
	sends := []time.Duration{p.RelayAt}
	if settled > p.RelayAt {
		sends = nil
	}
	for _, at := range []time.Duration{p.RelayAgainAt, p.RelayLastAt} {
		if at >= settled && (len(sends) == 0 || at > p.RelayAt+p.RelayLease) {
			sends = append(sends, at)
			break // it lives to delete the row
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
	c.given("read_uncommitted sees", r.end("read_uncommitted sees"), strings.Join(all, ", "))
	c.given("read_committed sees", r.end("read_committed sees"), strings.Join(committed, ", "))
	var deliveries []time.Duration
	for _, at := range seen {
		when := p.WorkAt
		if at > p.WorkAt {
			when = p.RelayLastAt
		}
		deliveries = append(deliveries, when)
	}
	c.chosen("deliveries", moments(r.moments("receive")), moments(deliveries))
	c.chosen("pushes", moments(r.moments("push")), moments(deliveries[:min(1, len(deliveries))]))
	expectEnd(p, r, c)
	c.given("charged in total", r.ChargedTotal, p.Amount)
	c.chosen("the auditor's verdict", r.Harm, "none")
}
