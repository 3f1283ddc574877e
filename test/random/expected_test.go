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
