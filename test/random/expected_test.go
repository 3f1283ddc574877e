package random

import (
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// An expectedFailure is a known defect of the library. It must match nothing else, or it hides
// other bugs. Delete it together with the defect.
type expectedFailure struct {
	defect  string
	rules   []rule
	matches func(violation) bool
}

func explain(v violation) *expectedFailure {
	for i, e := range expectedFailures {
		if slices.Contains(e.rules, v.rule) && e.matches(v) {
			return &expectedFailures[i]
		}
	}
	return nil
}

var expectedFailures = []expectedFailure{
	{
		defect: "no action sends a started call whose outcome is unknown",
		rules:  []rule{uselessAction},
		matches: func(v violation) bool {
			return v.api == viaStart && len(v.effects) == 0 && v.denials == 0
		},
	},
	{
		defect: "Do drops a reply or refusal that it cannot store immediately",
		rules:  []rule{needlessUnknown},
		matches: func(v violation) bool {
			return v.api != viaStart && v.anyCall(func(c call) bool { return c.by.hadTrouble(c.ended, c.ended.Add(time.Second)) })
		},
	},
	{
		defect: "a background attempt drops its result when its timeout ends",
		rules:  []rule{needlessUnknown},
		matches: func(v violation) bool {
			return v.anyCall(func(c call) bool {
				end := c.began.Add(min(3*v.world.timeoutOf(v.job), 15*time.Second))
				return c.by.hadTrouble(c.ended, c.ended.Add(time.Second)) && c.by.hadTrouble(end.Add(-2*time.Second), end.Add(time.Minute))
			})
		},
	},
	{
		defect:  "a claim that is confirmed late or never becomes unknown without a call",
		rules:   []rule{needlessUnknown},
		matches: violation.claimMetTrouble,
	},
	{
		defect: "a reply is dropped if Abort fails, or Commit modifies it and is rolled back",
		rules:  []rule{needlessUnknown, slow},
		matches: func(v violation) bool {
			return v.hookFailed && v.hasCall(callRefused) || v.world.has(modifiedReply) && v.hasCall(callReplied)
		},
	},
	{
		defect: "a switchover makes due work unknown, although nothing was lost",
		rules:  []rule{needlessUnknown},
		matches: func(v violation) bool {
			return v.world.has(switchover) && v.doubted && v.count(started) > 0 && !v.hasCall(callReplied)
		},
	},
	{
		defect:  "Start returns nil for canceled work",
		rules:   []rule{lost},
		matches: func(v violation) bool { return v.restarted },
	},
	{
		defect:  "a queued pause runs after a later resume",
		rules:   []rule{staleCommand},
		matches: func(violation) bool { return true },
	},
	{
		defect:  "Serve reports an error of Prepare as an unknown outcome",
		rules:   []rule{withheldOutcome},
		matches: func(v violation) bool { return v.soldOut && v.api == viaServe },
	},
	{
		defect:  "the SDK's last error frees a key that its earlier send has used",
		rules:   []rule{lost, doubled, unwanted, wrongResponse},
		matches: func(v violation) bool { return v.hasCall(callMisled) },
	},
	{
		defect: "the check takes a key that the SDK's last error has freed for a lost commit",
		rules:  []rule{stuck, needlessUnknown},
		matches: func(v violation) bool {
			misled := slices.ContainsFunc(v.world.jobs(), func(j *job) bool { return j.seen().hasCall(callMisled) })
			return misled && v.world.has(restoreCheck) && v.record.State == retrytype.StateUnknown
		},
	},
	{
		defect: "an empty struct from Lookup counts as a success",
		rules:  []rule{unfounded, doubled, unwanted, needlessOperator},
		matches: func(v violation) bool {
			return v.gotEmptyReply && v.provider.settings.emptyStruct
		},
	},
	{
		defect:  "Start leaves its record in the application's transaction after Prepare has failed",
		rules:   []rule{unwanted, unbalanced, lost},
		matches: func(v violation) bool { return v.soldOut && v.world.has(ownTransaction) },
	},
	{
		defect: "a key that moves from a transaction to an operation runs again",
		rules:  []rule{doubled, wrongResponse, withheldOutcome},
		matches: func(v violation) bool {
			return v.moved && len(v.effects) <= 1 && slices.ContainsFunc(v.values(booked), isRequestName) || v.moved && v.hasResponse(voided)
		},
	},
	{
		defect: "a release with other hooks finishes a record",
		rules:  []rule{unbalanced},
		matches: func(v violation) bool {
			return v.world.has(addedHooks) && v.count(reserved) <= 1 && v.count(released) <= 1
		},
	},
	{
		defect: "work that a rerun hook or subscriber starts does not inherit its origin",
		rules:  []rule{doubled, lost, unfounded, needlessOperator},
		matches: func(v violation) bool {
			return v.rewound && v.parent != nil && (v.parent.seen().bookingLost || v.world.has(eventIDs))
		},
	},
	{
		defect: "a subscriber's work takes its age from Event.At",
		rules:  []rule{needlessUnknown},
		matches: func(v violation) bool {
			return v.world.has(switchover, failover, restore) && v.world.has(eventIDs) && v.parent != nil && v.parent.afterEvent == v.job
		},
	},
	{
		defect:  "Start and Cancel do not wait for the check after lost commits",
		rules:   []rule{doubled, unwanted, lost},
		matches: func(v violation) bool { return v.vanished && v.count(started) > 0 },
	},
	{
		defect: "the library's concurrency drives a provider into timeouts",
		rules:  []rule{needlessUnknown, slow},
		matches: func(v violation) bool {
			return v.hasCall(callOverloaded) || v.healthy && v.provider.workers != nil && v.world.neighbour.trouble == justNumerous
		},
	},
	{
		defect:  "a graceful stop or a slow claim takes away most of a call's time",
		rules:   []rule{needlessUnknown},
		matches: func(v violation) bool { return v.hasCall(callCutShort) },
	},
	{
		defect: "the failures of some tenants are taken for those of the provider",
		rules:  []rule{slow},
		matches: func(v violation) bool {
			n := v.world.neighbour
			if n.trouble == alwaysHanging { // a single tenant is contained, but only with the default limits
				return n.tenants > 1 || v.world.has(limits, timeouts)
			}
			return n.trouble == alwaysFailing || n.trouble == alwaysRefused || n.trouble == alwaysThrottled
		},
	},
	{
		defect: "an attempt at a message whose end could not be stored counts as a crash",
		rules:  []rule{needlessOperator},
		matches: func(v violation) bool {
			return strings.Contains(v.text, "the process terminated") && v.world.has(disconnects, lostCommitAcks, databaseOutages, deadlocks, brokerFaults)
		},
	},
	{
		defect:  "an operator's action runs again if the database has lost its end",
		rules:   []rule{unfounded, lost, wrongResponse, needlessOperator},
		matches: func(v violation) bool { return v.rewound && v.denialRejected },
	},
	{
		defect: "a rerun Commit publishes its events under new IDs",
		rules:  []rule{doubled},
		matches: func(v violation) bool {
			return v.bookingLost && len(v.effects) == 1 && v.count(booked) == 1 && !v.world.has(eventIDs)
		},
	},
	{
		defect: "with strong claims, a key is voided while its record commits late",
		rules:  []rule{wrongResponse},
		matches: func(v violation) bool {
			return v.world.has(strongClaims) && v.world.has(lateCommits) && v.hasResponse(voided)
		},
	},
	{
		defect: "on a shard, a tenant that Recovery.Rate holds back loses its turn",
		rules:  []rule{slow},
		matches: func(v violation) bool {
			return v.world.has(oneShard) && v.provider.settings.recovery.Rate > 0 && v.world.neighbour.trouble != ""
		},
	},
	{
		defect: "without other traffic, a poison event outlasts its attempts",
		rules:  []rule{stuck},
		matches: func(v violation) bool {
			blocked := slices.ContainsFunc(v.world.jobs(), func(j *job) bool { return j.poison != "" && j.scope.Caller == v.scope.Caller })
			return blocked && v.world.settings.quiet && !v.eventsHandled()
		},
	},
}

func isRequestName(value string) bool { return strings.HasPrefix(value, "request") }

func (v violation) anyCall(f func(call) bool) bool { return slices.ContainsFunc(v.calls, f) }

// claimMetTrouble reports whether the job's last claim led to no call, in a process that had trouble
// with its database just then, or may have had to check it.
func (v violation) claimMetTrouble() bool {
	stored, ok := v.world.lastClaims.Load(v.record.ID)
	if !ok {
		return false
	}
	claim := stored.(call)
	called := v.anyCall(func(c call) bool { return !c.repeat && !c.began.Before(claim.began) })
	troubled := claim.by.hadTrouble(claim.began.Add(-time.Second), claim.began.Add(time.Second))
	return !called && (troubled || v.world.has(restoreCheck))
}
