package story

import (
	"fmt"
	"time"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/sim"
)

// hopSteps returns the main scenario's steps, except for the buyer's last retry, and injects fault
// into the first queue worker (w1).
func hopSteps(p Params, fault sim.ScriptedFault) []step {
	steps := append(lostResponseSteps(p), recoverySteps(p)...)
	for i := range steps {
		if steps[i].tag == "work 1" {
			steps[i].faults = []sim.ScriptedFault{fault}
		}
	}
	return steps
}

func queueBranches() []scenario {
	steps := func(p Params) []step { return hopSteps(p, workerCrash) }
	return []scenario{{
		id:          "content-dedup",
		title:       "Content-based deduplication with an attempt counter in the body",
		lesson:      "Every duplicate looks new to the queue. The inbox prevents a second credit.",
		constraints: mainConstraints,
		world: func(Params) environment {
			return environment{
				queue:   memory.Config{ContentBasedDedup: true},
				mutants: []sim.Mutant{countedBody()},
			}
		},
		steps:  steps,
		expect: func(p Params, r *Result, c *checks) { expectDuplicates(p, r, c, never) },
	}, {
		id:    "group-change",
		title: "A duplicate is sent to a different message group",
		lesson: "The queue deduplicates only within a group, so it misses the duplicate. " +
			"The inbox prevents a second credit.",
		constraints: mainConstraints,
		world: func(Params) environment {
			return environment{perGroup: true, mutants: []sim.Mutant{changedGroup()}}
		},
		steps:  steps,
		expect: func(p Params, r *Result, c *checks) { expectDuplicates(p, r, c, newGroup) },
	}}
}

// expectDuplicates checks the outcome when the queue fails to deduplicate a resent event: it stores
// every copy, but the merchant is credited only once.
func expectDuplicates(p Params, r *Result, c *checks, d dedup) {
	q := predict(p, d)
	c.given("duplicates dropped by the queue", r.Queue.Dropped, 0)
	c.given("messages", r.Queue.Stored, len(q.sends))
	var want []Send
	for i, at := range q.sends {
		group := merchant
		if d == newGroup && i > 0 {
			group = fmt.Sprintf("%s, try %d", merchant, i+1)
		}
		want = append(want, Send{At: Seconds(at), Event: "ev_7", Group: group, New: true})
	}

	c.chosen("the sends", fmt.Sprint(r.Sends), fmt.Sprint(want))
	expectDelivery(p, r, c, q)
	c.given("total charged", r.ChargedTotal, p.Amount)
}

func notificationBranches() []scenario {
	pushes := func(p Params) []step { return hopSteps(p, workerCrash) }
	early := func(p Params) []step {
		return hopSteps(p, sim.ScriptedFault{Node: "w1", Op: sim.OpPushSend, Do: sim.CrashBefore})
	}
	return []scenario{{
		id:          "N-none",
		title:       "No notification record and no replace ID",
		lesson:      "Every delivery adds another notification to the screen.",
		constraints: mainConstraints,
		world: func(Params) environment {
			return environment{mutants: []sim.Mutant{withoutNotificationRecords(), without("replace-id")}}
		},
		steps: pushes,
		expect: func(p Params, r *Result, c *checks) {
			expectPushes(p, r, c, func(deliveries int64) int64 { return deliveries })
		},
	}, {
		id:          "N-replace",
		title:       "A replace ID but no notification record",
		lesson:      "The screen shows one notification, but the phone alerts on every delivery.",
		constraints: mainConstraints,
		world: func(Params) environment {
			return environment{mutants: []sim.Mutant{withoutNotificationRecords()}}
		},
		steps: pushes,
		expect: func(p Params, r *Result, c *checks) {
			expectPushes(p, r, c, func(deliveries int64) int64 { return min(deliveries, 1) })
		},
	}, {
		id:    "R",
		title: "A redelivery is acknowledged without finishing its work",
		lesson: "The merchant is credited but the buyer is never notified: the worker " +
			"treats the inbox row as proof that the push was sent.",
		constraints: mainConstraints,
		world: func(Params) environment {
			return environment{mutants: []sim.Mutant{without("finish-unfinished")}}
		},
		steps: early,
		expect: func(p Params, r *Result, c *checks) {
			expectNotified(p, r, c, false)
		},
	}, {
		id:          "R-rule",
		title:       "A redelivery finishes the pending work",
		lesson:      "The worker crashes before its push, and the redelivery sends the notification.",
		constraints: mainConstraints,
		steps:       early,
		expect: func(p Params, r *Result, c *checks) {
			expectNotified(p, r, c, true)
		},
	}}
}

// expectPushes checks the outcome when a worker sends a push notification for every delivery of the
// event. shown returns how many notifications should be on the screen after a number of deliveries.
func expectPushes(p Params, r *Result, c *checks, shown func(deliveries int64) int64) {
	q := predict(p, byID)
	show := func(n Notifications) string { return fmt.Sprintf("%d shown, %d alerts", n.Shown, n.Alerts) }
	if second := p.WorkAt + p.Visibility; second < p.RelayLastAt {
		n := countUntil(q.deliveries, second)
		c.given("after 18: the screen", show(r.snapshot("P4").Notifications),
			show(Notifications{shown(n), n}))
	}
	n := countUntil(q.deliveries, max(p.RelayLastAt, p.WorkAt+p.Visibility))
	c.given("after 19: the screen", show(r.Notifications), show(Notifications{shown(n), n}))
	c.given("final balance of m1", r.Balances[merchant], p.Opening+p.Amount)
	c.chosen("credits", creditList(r.Credits), fmt.Sprintf("%s to m1 for ev_7", amount(p.Amount)))
}

// expectNotified checks the outcome when a worker crashes before sending its push notification. If
// rule is true, the safeguard that retries unsent notifications ("finish-unfinished") is enabled,
// so the redelivered message sends it; otherwise it is never sent.
func expectNotified(p Params, r *Result, c *checks, rule bool) {
	q := predict(p, byID)
	var alerts []time.Duration
	switch crashed := len(q.deliveries) > 0 && q.deliveries[0] == p.WorkAt; {
	case !crashed:
		alerts = q.deliveries[:1]
	case rule:
		alerts = q.deliveries[1:2]
	}

	count := func(at time.Duration) Notifications {
		n := countUntil(alerts, at)
		return Notifications{n, n}
	}
	if second := p.WorkAt + p.Visibility; second < p.RelayLastAt {
		c.given("after 18: shown and alerts", r.snapshot("P4").Notifications, count(second))
	}

	c.given("at the end: shown and alerts", r.Notifications,
		count(max(p.RelayLastAt, p.WorkAt+p.Visibility)))
	c.given("final balance of m1", r.Balances[merchant], p.Opening+p.Amount)
	c.chosen("credits", creditList(r.Credits), fmt.Sprintf("%s to m1 for ev_7", amount(p.Amount)))
	c.given("pushes", timeList(r.times("push")), timeList(alerts))
}

// queueFeatures returns the features of an SQS FIFO queue with p's deduplication window and
// visibility timeout. perGroup limits deduplication to each message group.
func (p Params) queueFeatures(perGroup bool) *queue.Features {
	f := memory.SQSFIFO()
	f.DedupWindow, f.Visibility = p.QueueWindow, p.Visibility
	if perGroup {
		f.DedupScope = queue.DedupPerGroup
	}
	return &f
}
