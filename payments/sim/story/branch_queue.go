package story

import (
	"fmt"
	"time"

	"github.com/retryproof/retryproof/payments/sim"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
)

// crashAfterPush and crashBeforePush return the main scenario's steps, except for the buyer's last
// retry. They differ in when the first worker (w1) crashes.
func crashAfterPush(p Params) []step { return redeliverySteps(p, workerCrash) }

func crashBeforePush(p Params) []step {
	return redeliverySteps(p, sim.ScriptedFault{Node: "w1", Op: sim.OpPushSend, Do: sim.CrashBefore})
}

var queueBranches = []scenario{{
	id:          "content-dedup",
	alias:       "missed-duplicate",
	title:       "Content-based deduplication with an attempt counter in the body",
	lesson:      "Every duplicate looks new to the queue. The inbox prevents a second credit.",
	constraints: mainConstraints,
	world:       environment{byContent: true, rewrite: countedBody},
	steps:       crashAfterPush,
	measures:    []measure{credited},
	expect:      expectDuplicates(never),
}, {
	id:    "group-change",
	title: "A duplicate is sent to a different message group",
	lesson: "The queue deduplicates only within a group, so it misses the duplicate. " +
		"The inbox prevents a second credit.",
	constraints: mainConstraints,
	world:       environment{perGroup: true, rewrite: changedGroup},
	steps:       crashAfterPush,
	measures:    []measure{credited},
	expect:      expectDuplicates(newGroup),
}}

// expectDuplicates checks the outcome when the queue fails to deduplicate a resent event: it stores
// every copy, but the merchant is credited only once. If d is newGroup, each send after the first goes
// to a new message group.
func expectDuplicates(d dedup) expectation {
	return func(p Params, r *Result) {
		q := predict(p, d)
		r.check("duplicates dropped by the queue", r.Queue.Dropped, 0)
		r.check("messages", r.Queue.Stored, len(q.sends))
		var want []Send
		for i, at := range q.sends {
			group := merchant
			if d == newGroup && i > 0 {
				group = fmt.Sprintf("%s, try %d", merchant, i+1)
			}
			want = append(want, Send{At: Seconds(at), Event: "ev_7", Group: group, New: true})
		}

		r.check("the sends", r.Sends, want)
		expectDelivery(p, r, q)
		r.expectTotal(p, 1)
	}
}

var notificationBranches = []scenario{{
	id:          "N-none",
	title:       "No notification record and no replace ID",
	lesson:      "Every delivery adds another notification to the screen.",
	constraints: mainConstraints,
	world:       environment{without: []string{"intent-record", "replace-id"}},
	steps:       crashAfterPush,
	measures:    []measure{notified},
	fixedBy:     "main",
	expect:      expectPushes(false),
}, {
	id:          "N-replace",
	alias:       "notified-twice",
	title:       "A replace ID but no notification record",
	lesson:      "The screen shows one notification, but the phone alerts on every delivery.",
	constraints: mainConstraints,
	world:       environment{without: []string{"intent-record"}},
	steps:       crashAfterPush,
	measures:    []measure{notified},
	fixedBy:     "main",
	expect:      expectPushes(true),
}, {
	id:    "R",
	title: "A redelivery is acknowledged without finishing its work",
	lesson: "The merchant is credited but the buyer is never notified: the worker " +
		"treats the inbox row as proof that the push was sent.",
	constraints: mainConstraints,
	world:       environment{without: []string{"finish-unfinished"}},
	steps:       crashBeforePush,
	measures:    []measure{notified},
	fixedBy:     "R-rule",
	expect:      expectNotified(false),
}, {
	id:          "R-rule",
	title:       "A redelivery finishes the pending work",
	lesson:      "The worker crashes before its push, and the redelivery sends the notification.",
	constraints: mainConstraints,
	steps:       crashBeforePush,
	measures:    []measure{notified},
	expect:      expectNotified(true),
}}

// expectPushes checks the outcome when a worker sends a push notification for every delivery of the
// event. replaced reports whether each notification replaces the previous one on the screen. The
// screen is checked after the redelivery to the second worker (timeline event 18, snapshot P4), and
// after the relay's last send (event 19).
func expectPushes(replaced bool) expectation {
	return func(p Params, r *Result) {
		want := func(at time.Duration) Notifications {
			n := predict(p, byID).deliveries.countUntil(at)
			return Notifications{Shown: choose(replaced, min(n, 1), n), Alerts: n}
		}

		second := p.WorkAt + p.Visibility
		if second < p.RelayLastAt {
			r.check("after 18: the screen", r.snapshot("P4").Notifications, want(second))
		}
		r.check("after 19: the screen", r.Notifications, want(max(p.RelayLastAt, second)))
		r.expectBalance(p, 1)
		r.expectCredits(p, 1)
	}
}

// expectNotified checks the outcome when a worker crashes before sending its push notification. If
// rule is true, the safeguard that retries unsent notifications ("finish-unfinished") is enabled,
// so the redelivered message sends it; otherwise it is never sent.
func expectNotified(rule bool) expectation {
	return func(p Params, r *Result) {
		q := predict(p, byID)
		alerts := q.alerts
		if q.workerCrashes {
			// The prediction assumes that the worker crashes after its push, which is alerts[0]. Here
			// it crashes before the push, so at most the second worker's push is sent.
			alerts = choose(rule, alerts[1:], nil)
		}

		count := func(at time.Duration) Notifications {
			n := alerts.countUntil(at)
			return Notifications{Shown: n, Alerts: n}
		}
		second := p.WorkAt + p.Visibility
		if second < p.RelayLastAt {
			r.check("after 18: shown and alerts", r.snapshot("P4").Notifications, count(second))
		}

		r.check("at the end: shown and alerts", r.Notifications, count(max(p.RelayLastAt, resendAt(p))))
		r.expectBalance(p, 1)
		r.expectCredits(p, 1)
		r.check("pushes", r.times("push"), alerts)
	}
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
