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

var expectedFailures = []expectedFailure{{
	// Record.grantCall makes the call that a suspected loss has assumed permanent, so that withdrawing it
	// cannot allow a second call. The record then needs an operator if the provider rejects every call.
	defect: `nothing-lost does not release work that an operator has called again before it`,
	rules:  []rule{needlessUnknown},
	matches: func(v violation) bool {
		onlyRejected := v.hasCall(callRejected) && !v.hasCall(callReplied, callInDoubt, callMisled)
		return v.world.has(switchover) && v.doubted && v.calledAgain() > 0 && onlyRejected
	},
}}
