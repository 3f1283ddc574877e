package exhaustive

import (
	"fmt"
	"slices"
)

// An exploration runs the sequences of one setting. It extends none that breaks a rule.
type exploration struct {
	faults int // at most, in one sequence

	// These are optional.
	wants     func(sequence) bool               // whether to run a sequence, and those that extend it
	observe   func(w *world, undone []sequence) // gets each run, and the inert sequences that have shared it
	stopAt    func(verdict) bool                // whether a verdict ends the exploration
	unchained bool                              // each sequence gets its own run; see [exploration.visitLast]

	sequences int
	inert     int               // how many of those have ended early; see [world.happen]
	harms     map[string]*tally // by rule
	excused   map[string]*tally // by exception
	stopped   bool
}

// A tally counts the sequences with the same verdict.
type tally struct {
	count    int
	shortest sequence
	first    []sequence // up to ten, because they may have different causes
}

func (e *exploration) run(s setting) *exploration {
	e.harms, e.excused = map[string]*tally{}, map[string]*tally{}
	e.visit(sequence{setting: s})
	return e
}

// visit runs s, and each sequence that begins with it.
func (e *exploration) visit(s sequence) {
	w := newWorld(s)
	w.extend = len(s.faults) < e.faults
	w.addsLast = len(s.faults) > 0 && len(s.faults)+1 == e.faults
	w.play()
	if !e.count(w, nil) {
		return
	}

	options := w.options
	if e.wants != nil {
		options = slices.DeleteFunc(options, func(next injection) bool { return !e.wants(s.then(next)) })
	}
	if len(s.faults)+1 == e.faults && !e.unchained {
		e.visitLast(s, options)
		return
	}
	for _, next := range options {
		if !e.stopped {
			e.visit(s.then(next))
		}
	}
}

// visitLast runs s with each option as its last fault. Most of a run is spent on reaching that fault. So
// if it is inert, as when the library rejects an operator's action, the same run goes on to the next option.
func (e *exploration) visitLast(s sequence, options []injection) {
	for len(options) > 0 && !e.stopped {
		w := newWorld(s.then(options[0]))
		w.spare = options[1:]
		w.play()

		var undone []sequence
		for _, inert := range options[:len(options)-1-len(w.spare)] {
			undone = append(undone, s.then(inert))
		}
		e.count(w, undone)
		options = w.spare
	}
}

// count adds a finished run to the results, and reports whether it has kept the rules.
func (e *exploration) count(w *world, undone []sequence) bool {
	e.sequences += 1 + len(undone)
	e.inert += len(undone)
	if w.inert {
		e.inert++
	}

	v := w.judge()
	if e.observe != nil {
		e.observe(w, undone)
	}
	if v.rule != "" {
		add(e.harms, v.rule, w.sequence)
	}
	if v.exception != "" {
		add(e.excused, v.exception, w.sequence)
	}
	if e.stopAt != nil && e.stopAt(v) {
		e.stopped = true
	}
	return v.rule == ""
}

func add(tallies map[string]*tally, name string, s sequence) {
	t := tallies[name]
	if t == nil {
		t = &tally{shortest: s}
		tallies[name] = t
	}
	t.count++
	if len(t.first) < 10 {
		t.first = append(t.first, s)
	}
	if len(s.faults) < len(t.shortest.faults) {
		t.shortest = s
	}
}

func (t *tally) String() string { return fmt.Sprint(t.count) }
