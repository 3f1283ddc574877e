package random

// This file has the library's documented limits. Where the oracle makes an exception for one,
// it calls world.allow, so that a run can report how often it has relied on each.
//
// A resolution that was true when the operator looked, but too early, excuses nothing. The library knows
// which calls may still arrive.

import (
	"context"
	"slices"

	"github.com/retryproof/retryproof/retrytype"
)

// An excuse is a reason why a broken rule is not the library's fault.
type excuse string

var excuses []excuse

func newExcuse(reason excuse) excuse {
	excuses = append(excuses, reason)
	return reason
}

// Copies that the application has accepted.
var (
	// The operation has UpTo and no Lookup, and a fault has hidden the first reply.
	allowedCopy = newExcuse("copies that Repeat allows")

	copyResponse = newExcuse("responses of such a copy from keys.Middleware, while the database was down")
	streamedCopy = newExcuse("responses of such a copy that keys.Middleware had streamed")

	// A fault has kept the first success from being stored.
	repeatedJob = newExcuse("emails that a job has sent twice")
)

// What the database has lost.
var (
	// No check of the shop rebuilds it. A saga is excused only for the effects of its lost run.
	whollyLost = newExcuse("requests and sagas with an effect, of which the database lost every trace")

	lostSaga = newExcuse("conflicts for a saga that was lost during a call, or cannot be rebuilt")

	// The saga did not reach that step again. A step without a Lookup also fails uncalled once a refund is
	// found.
	lostStep = newExcuse("lost calls without an undo, in a saga that was undone or rebuilt without them")

	uncountedCopy  = newExcuse("copies beyond UpTo, without a search, after the database lost their count")
	lostEarlyCall  = newExcuse("calls that an operator brought forward in lost commits")
	lostCallAgain  = newExcuse("failures that an operator called again in lost commits")
	lostRejection  = newExcuse("rejected requests that were called after the database lost their end")
	rebuiltInvalid = newExcuse("invalid retries of a rebuilt request, which get key-reused")

	// The replica cannot read the record. It has not reached the new primary or noticed a snapshot, or an
	// operator has wrongly declared nothing-lost.
	cachedOutcome = newExcuse("lost outcomes that the key store replayed while the loss was unnoticed or denied")

	// After a switchover or a long silence. A request of Do that has had no effect then fails.
	suspectedLoss = newExcuse("work with a SearchLag that waited for its searches, although nothing was lost")
)

// What operators have decided.
var (
	// There is no Lookup, and the record has no acknowledgement or conflict against the decision.
	uncheckedDecision = newExcuse("wrong decisions that could not be checked")

	// The search failed, or was empty. Force never overrules an outcome that it shows.
	forcedDecision = newExcuse("wrong decisions that were forced")

	overruledReply = newExcuse("successes resolved as failed because Commit failed, with a conflict")
	lateRedrive    = newExcuse("events handled again by a redrive after Retention.Inbox")
)

// What is left to an operator, or out of order.
var (
	spentSearches = newExcuse("operations with a SearchLag that used all extra calls, and needed an operator")

	// The database failed before the retry came.
	sharedClaim = newExcuse("requests left unknown without a call, after a retry took their strong claim")

	firstCalls = newExcuse("calls that timed out behind the first calls of several replicas, for many tenants")

	// The stall outlasted the lease, and the request is from before the switchover was noticed.
	stalledRequest = newExcuse("requests left unknown without a call, by keys.Middleware stalling across a switchover")

	// UpTo allows a copy, but there is no Lookup.
	abandonedWebhook = newExcuse("successes that only a webhook reported, whose Commit failed at every delivery")

	skippedEvent = newExcuse("events that left their group's order as dead letters")

	// They may take twice their bound.
	sharedRate = newExcuse("healthy jobs that were slow because they shared a Rate with many tenants")
)

// An excusedJob is one use of an excuse.
type excusedJob struct {
	reason excuse
	job    *job
}

// allow records that the oracle has made an exception for j. Each job counts once for each reason.
func (w *world) allow(reason excuse, j *job) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.excused[excusedJob{reason: reason, job: j}] = true
}

// countExcuses counts the jobs whose effect is doubled, lost or invented without a violation.
func (w *world) countExcuses() {
	for _, v := range w.observe() {
		repeated := slices.ContainsFunc(v.handledKinds(), func(kind string) bool { return v.count(kind) > v.count(published) })
		if repeated && v.redrivenLate {
			w.allow(lateRedrive, v.job)
		}
		if reason := v.excuse(); reason != "" {
			w.allow(reason, v.job)
		}
	}
}

// excuse returns why the job's effects may differ from its record, or "" if they do not.
func (v view) excuse() excuse {
	if v.provider == nil || v.broken {
		return ""
	}
	copied := v.charged() && len(v.effects) > 1
	differs := !v.moved && v.charged() != (v.record.State == retrytype.StateSucceeded)
	switch {
	case !copied && !differs:
		return ""
	case v.excused():
		return whollyLost
	case v.ranUnnoticed():
		return lostEarlyCall
	case differs && v.reopenedUnnoticed():
		return lostCallAgain
	case !differs && v.acceptsCopies() && len(v.effects) <= v.provider.maxCalls:
		return allowedCopy
	}

	for _, d := range v.decisions {
		if reason := v.excuseFor(d); reason != "" {
			return reason
		}
	}
	if v.calledAgain() > 0 || v.orphaned() {
		return uncheckedDecision
	}
	return uncountedCopy
}

// firstCallsPerReplica is how many calls a replica may make before any has returned: its first window,
// the reserved workers, and one call per second for further tenants.
const firstCallsPerReplica = 8 + 4 + 10

// hasOnlyFirstCalls reports whether the replicas could have filled the provider's queue before they
// knew anything about its capacity.
func (p *provider) hasOnlyFirstCalls() bool {
	limit := int64(len(p.world.slots)) * firstCallsPerReplica
	return p.manyTenants && p.window > 0 && p.background.Load() <= limit
}

// allowIfEnded is allow for a call of j, if ctx shows that it has timed out.
func (w *world) allowIfEnded(ctx context.Context, reason excuse, j *job) {
	if ctx.Err() != nil {
		w.allow(reason, j)
	}
}
