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

var expectedFailures []expectedFailure
