package random

import (
	"slices"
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
		defect: "a switchover makes due work unknown, although nothing was lost",
		rules:  []rule{needlessUnknown},
		matches: func(v violation) bool {
			return v.world.has(switchover) && v.doubted && v.count(started) > 0 && !v.hasCall(callReplied)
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
			return v.world.has(switchover, failover, restore) && v.world.has(eventIDs) && v.parent != nil && v.followsEvent()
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
		defect: "a rerun Commit publishes its events under new IDs",
		rules:  []rule{doubled},
		matches: func(v violation) bool {
			return v.bookingLost && len(v.effects) == 1 && v.count(booked) == 1 && !v.world.has(eventIDs)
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

func (j *job) followsEvent() bool {
	first := j.parent.afterEvent
	return first != nil && (first == j || first.sibling == j)
}
