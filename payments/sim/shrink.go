package sim

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"
)

// Shrunk is the result of [Shrink]: a failing simulation, reduced to as few buyers, nodes and
// faults as it could find.
type Shrunk struct {
	Plan Plan
	// FaultsBefore and FaultsAfter count the injected faults before and after shrinking.
	FaultsBefore, FaultsAfter int
	// Runs is the number of candidate plans that [Shrink] simulated.
	Runs   int
	Result Result
}

// Shrink minimizes a failing run while preserving its kind of violation. It removes buyers and
// nodes, then suppresses faults by delta debugging. It tries at most maxRuns candidates.
func Shrink(p Plan, failed Result, maxRuns int) Shrunk {
	s := Shrunk{Plan: p, Result: failed, FaultsBefore: len(failed.Hits)}
	// same runs q and reports whether it fails in the same way. If so, q becomes the new s.Plan.
	same := func(q Plan) bool {
		if s.Runs >= maxRuns {
			return false
		}
		s.Runs++
		r, err := Run(q)
		if err != nil || r.Violation == nil || r.Violation.Rule != failed.Violation.Rule {
			return false
		}
		s.Plan, s.Result = q, r
		return true
	}

	// Try to reduce each size to 1. The pointers refer to q, which is reset for each attempt.
	var q Plan
	for _, size := range []*int{&q.Buyers, &q.IntentsEach, &q.Workers, &q.Relays, &q.APIs} {
		q = s.Plan
		*size = 1
		same(q)
	}

	// Try to suppress groups of consecutive faults, and halve the group size after each pass. If the
	// simulation still fails without a group, those faults disappear from s.Result.Hits. The next
	// group then starts at the same index, so at does not advance.
	for piece := len(s.Result.Hits); piece >= 1; piece /= 2 {
		for at := 0; at < len(s.Result.Hits); {
			q = s.Plan
			q.Suppress = with(q.Suppress, s.Result.Hits[at:min(at+piece, len(s.Result.Hits))])
			if !same(q) {
				at += piece
			}
		}
	}

	q = s.Plan
	q.KeepTrace = true
	if r, err := Run(q); err == nil {
		s.Plan, s.Result = q, r
	}
	s.FaultsAfter = len(s.Result.Hits)
	return s
}

// with returns a copy of set that also contains more.
func with(set map[uint64]bool, more []uint64) map[uint64]bool {
	out := make(map[uint64]bool, len(set)+len(more))
	maps.Copy(out, set)
	for _, n := range more {
		out[n] = true
	}
	return out
}

// Fault describes where an injected fault first shows in a simulation's trace.
type Fault struct {
	// Event is the first event that the fault changed, such as a lost response or a crash.
	Event Event
	// Late is the added delay, if the fault only slowed the call down.
	Late time.Duration
}

// Faults returns the faults that remain after shrinking, in trace order. It locates each by
// rerunning the plan without it and finding where the traces diverge.
func (s Shrunk) Faults() ([]Fault, error) {
	if s.Result.Trace == nil {
		return nil, nil
	}
	var out []Fault
	for _, hit := range s.Result.Hits {
		q := s.Plan
		q.Suppress = with(q.Suppress, []uint64{hit})
		r, err := Run(q)
		if err != nil {
			return nil, err
		}
		if f, ok := firstDifference(s.Result.Trace.Events, r.Trace.Events); ok {
			out = append(out, f)
		}
	}
	slices.SortStableFunc(out, func(a, b Fault) int { return cmp.Compare(a.Event.N, b.Event.N) })
	return out, nil
}

// firstDifference finds where a fault took effect by comparing the traces of two runs, one with the
// fault and one without. It returns false if no event in the faulty trace differs.
func firstDifference(faulty, without []Event) (Fault, bool) {
	at := 0
	for at < len(faulty) && at < len(without) && faulty[at] == without[at] {
		at++
	}
	if at == len(faulty) {
		return Fault{}, false
	}

	// If the first event that differs is itself a failure, or the other trace has ended, it marks the
	// fault. Otherwise the fault may only have delayed the event that the other trace has here, so
	// look for that event later in the faulty trace.
	here := faulty[at]
	if at == len(without) || here.Outcome != OutcomeOK && here.Outcome != OutcomeArrived {
		return Fault{Event: here}, true
	}
	missed := without[at]
	for _, e := range faulty[at:] {
		if e.Process == missed.Process && e.Op == missed.Op && e.Outcome == missed.Outcome && e.Subject == missed.Subject {
			return Fault{Event: e, Late: e.At - missed.At}, true
		}
	}
	return Fault{Event: here}, true
}

// Timeline returns the trace for display. It omits successful queue receives and list calls, which
// are mostly polling, unless one of the given faults affected them.
func (s Shrunk) Timeline(faults []Fault) []Event {
	if s.Result.Trace == nil {
		return nil
	}

	var out []Event
	for _, e := range s.Result.Trace.Events {
		shows := slices.ContainsFunc(faults, func(f Fault) bool { return f.Event.N == e.N })
		poll := e.Op == OpQueueReceive || strings.HasPrefix(e.Op, "list ")
		if poll && e.Outcome == OutcomeOK && !shows {
			continue
		}
		out = append(out, e)
	}
	return out
}
