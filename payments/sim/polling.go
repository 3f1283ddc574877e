package sim

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// In production, background loops poll frequently and usually find nothing. The simulator skips
// most of those polls by deriving from committed rows when work becomes due. Loops still poll at
// random times, so faults also hit idle polls and a wrong estimate only delays work.

// backlog tracks the rows that background loops have yet to process.
type backlog struct {
	events        dueRows // outbox events, with the time of their next attempt
	leases        dueRows // outbox partitions (slots) that a relay has leased, with their expiry
	notifications dueRows // unsent notifications, with the time at which they are due

	// totalsUntil is the time until which the daily totals job keeps polling, because it may still
	// have work.
	totalsUntil time.Duration
}

func newBacklog() backlog {
	return backlog{events: dueRows{}, leases: dueRows{}, notifications: dueRows{}}
}

// dueRows maps each database row that awaits background processing to the time at which it is next
// due.
type dueRows map[store.Key]time.Time

// set adds or updates a row if it is pending, and removes it otherwise.
func (r dueRows) set(key store.Key, at time.Time, pending bool) {
	if pending {
		r[key] = at
	} else {
		delete(r, key)
	}
}

// track updates the backlog of pending background work after a row was written, and wakes the
// background loop that processes the row.
func (w *World) track(key store.Key, row store.Row) {
	switch table := key.Table; table {
	case operationsTable:
		w.wakeRole("resolver")
	case outboxTable:
		// Track the event without its sequence number, which the driver may still change.
		key.At[columnIndex(table, table.Sequence)] = store.Value{}
		w.backlog.events.set(key, timeColumn(table, row, "next_attempt_at"), row != nil)
		w.wakeRole("relay")
	case slotsTable:
		expires := timeColumn(table, row, "lease_expires_at")
		w.backlog.leases.set(key, expires, !expires.IsZero())
		w.wakeRole("relay")
	case changesTable:
		if row != nil {
			w.wakeTotals()
		}
	}
}

// sendable returns the time at which the relay can claim an outbox event: when its partition's lease
// has expired and no event of its message group is backing off.
func (b *backlog) sendable(event store.Key) (at time.Time) {
	const slot, group = 1, 2 // columns of the key

	for other, due := range b.events { // order: finds the maximum
		if other.At[group] == event.At[group] && due.After(at) {
			at = due
		}
	}
	for lease, expires := range b.leases { // order: finds the maximum
		if lease.At[slot] == event.At[slot] && expires.After(at) {
			at = expires
		}
	}
	return at
}

// due returns the scheduler time at which the node next has work, or false if none is known.
func (w *World) due(n *Node) (time.Duration, bool) {
	var times []time.Time
	switch n.Role {
	case "relay":
		for event := range w.backlog.events { // order: only the earliest time is used
			times = append(times, w.backlog.sendable(event))
		}
	case "resolver":
		for _, t := range w.audit.unfinished {
			if t.state != retrytype.StatePending || !w.options.SkipPending {
				times = append(times, t.due)
			}
		}
	case "notifier":
		times = slices.Collect(maps.Values(w.backlog.notifications)) // order: only the earliest time is used
	case "totals":
		return w.now, w.now < w.backlog.totalsUntil
	case "worker":
		at, ok := w.sites[n.region].queue.NextDue()
		return at.Sub(Epoch), ok // the queue's clock is accurate
	}

	if len(times) == 0 {
		return 0, false
	}
	earliest := slices.MinFunc(times, time.Time.Compare)
	if earliest.IsZero() {
		return 0, true
	}
	// The margin makes sure that the node's clock, which is truncated, has passed that time.
	return n.p.trueTime(earliest.Add(2 * clock.Precision)), true
}

// nextPoll returns the time at which an idle node should poll.
func (w *World) nextPoll(n *Node) time.Duration {
	at := n.notAfter
	if due, ok := w.due(n); ok {
		at = min(at, due)
	}
	return max(at, n.notBefore)
}

// wakeRole makes the idle nodes with the given role, such as "relay", poll sooner if they now have
// work that is due before their next poll.
func (w *World) wakeRole(role string) {
	for _, n := range w.nodes {
		if n.Role != role || n.idle == nil || n.p.dead {
			continue
		}
		if at := w.nextPoll(n) + n.lag; at < n.idle.wake.at {
			w.drop(n.idle.wake)
			n.idle.wake = w.at(at, n.idle, nil)
		}
	}
}

// awaitWork blocks a node's background loop until it should poll again: when work is due, or else
// after a random idle time. It waits at least pause.
func (w *World) awaitWork(n *Node, p *Process, pause time.Duration) {
	maxIdle := cmp.Or(w.options.MaxIdle, time.Minute)
	n.notBefore, n.notAfter = w.now+pause, w.now+w.upTo(maxIdle)
	if w.healed {
		n.notAfter += 10 * maxIdle
	}

	// A random lag varies the winner of races between nodes, and between recovery and retries.
	n.lag = 0
	if w.rand.oneIn(2) {
		n.lag = w.upTo(time.Second)
		if n.Role == "resolver" {
			n.lag *= 20
		}
	}

	for at := w.nextPoll(n); at > w.now; at = w.nextPoll(n) {
		n.idle = w.current
		w.sleep(at + n.lag - w.now)
		n.idle = nil
		p.resumeAfterPause()
	}
}

// Step returns a function that runs one turn of the node's background loop in its current
// process. It returns nil for an API node.
func (n *Node) Step() func(context.Context) (int, error) {
	switch s := n.System; n.Role {
	case "relay":
		return func(ctx context.Context) (int, error) { return s.RelayOnce(ctx, 0) }
	case "worker":
		return s.WorkOnce
	case "resolver":
		return s.ResolveOnce
	case "notifier":
		return s.NotifyOnce
	case "totals":
		return s.Totals.RunOnce
	}
	return nil
}

// storeResults starts a task that stores the provider results that node n still holds in memory,
// because a write failed. It retries until that succeeds. The simulator cannot see whether there
// are any, but with none the task makes no database call.
func (w *World) storeResults(n *Node) {
	// The service backs off before it tries to store a result again. These pauses, before the first
	// try and after a failed one, are meant to outlast that backoff.
	const first, afterError = 250 * time.Millisecond, 1250 * time.Millisecond

	step, p := n.System.StoreResultsOnce, n.p
	w.Go(p, first, func() {
		for {
			p.resumeAfterPause()
			if _, err := step(background); err == nil {
				return
			}
			w.sleep(afterError)
		}
	})
}

// startLoop starts the node's background loop, which calls the function from [Node.Step] repeatedly
// until the process dies. If work is due but a step completes none, the loop backs off: up to a second
// after an error, and otherwise up to two minutes.
func (w *World) startLoop(n *Node) {
	const shortest, afterError, longest = 50 * time.Millisecond, time.Second, 2 * time.Minute

	step, p := n.Step(), n.p
	w.Go(p, w.upTo(shortest), func() {
		pause := shortest
		for {
			w.awaitWork(n, p, pause)
			done, err := step(background)
			if n.Role == "resolver" || n.Role == "notifier" {
				w.storeResults(n)
			}

			// App.Run has a task that checks the database for lost commits. A worker node runs only the
			// consumer, whose handlers would have to do that check within their short timeout.
			if n.Role == "worker" && err != nil {
				_ = restore.Checked(background, n.System.Client()) // the next step fails again if it must
			}

			due, ok := w.due(n)
			switch {
			case done > 0 || !ok || due > w.now:
				pause = shortest
			case err != nil:
				pause = min(16*pause, afterError)
			default: // work was expected but the step found none
				pause = min(16*pause, longest)
			}
		}
	})
}
