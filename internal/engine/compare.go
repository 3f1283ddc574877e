package engine

// This file runs plan beside the functions that it will replace, and prints where they differ.

import (
	"fmt"
	"os"
	"sync/atomic"
	"time"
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

func (e *Engine) compareEnd(rec *Record, r *result, now time.Time) {
	if rec.State != Unknown {
		return
	}
	p := e.Plan(rec, now)
	compare("canAdvance", e.canAdvance(rec, now), !p.Step.Idle(), rec, p)
	compare("jobIsOver", e.jobIsOver(rec, now), rec.Job && (p.Step == StepExpire || p.Step == StepGiveUp), rec, p)
	stored := rec.StoredPlan(now)
	compare("Stage", rec.Calls < rec.GrantedByOperator() && rec.repeatable(now), rec.Calls < rec.GrantedByOperator() && stored.Goal.Calls(), rec, stored)
	compare("StoredPlan", true, stored.Goal == p.Goal || p.Step.Idle(), rec, p)
	if p.Step.Idle() {
		return
	}
	compare("OnlySearches", rec.OnlySearches(now), p.Step == StepSearch, rec, p)
	compare("copyIsNext", e.copyIsNext(rec, r), p.Step == StepCopy && p.At.IsZero() && (r.sent || r.err == nil), rec, p)
	if !rec.Job {
		compare("mayEndByItself", e.mayEndByItself(rec, now), p.Goal != StepAwaitOperator, rec, p)
	}
	if r.search.empty {
		compare("awaitsSettledSearch", e.awaitsSettledSearch(rec, now), !p.At.IsZero(), rec, p)
	}
}
