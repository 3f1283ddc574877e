package engine

// This file runs plan beside the functions that it will replace, and prints where they differ.

import (
	"fmt"
	"os"
	"sync/atomic"
)

var compared atomic.Int64

func compare(what string, old, planned bool, rec *Record, p Plan) {
	if n := compared.Add(1); n%100_000 == 0 {
		fmt.Fprintln(os.Stderr, "COMPARED", n)
	}
	if old != planned {
		fmt.Fprintf(os.Stderr, "DIFFERS %s: old=%v state=%s api=%q job=%v; %s, then %s: %s\n",
			what, old, rec.State, rec.API, rec.Job, p.Step, p.Goal, p.Why)
	}
}
