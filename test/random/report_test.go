package random

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// An entry is a line of the history. It is formatted only if the seed fails.
type entry struct {
	at     time.Duration
	about  string // the name or ID of a job; empty if it concerns all
	format string
	args   []any
}

func (w *world) log(about, format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history = append(w.history, entry{at: time.Since(w.began), about: about, format: format, args: args})
}

// A violation is a broken rule. Its view is empty if it is not about one job.
type violation struct {
	problem
	view
	expected *expectedFailure // the known defect that explains it, if any
}

// violate records a violation. A job whose data is wrong is not judged further, since more
// violations would follow from the first.
func (w *world) violate(r rule, j *job, format string, args ...any) {
	v := violation{problem: *broken(r, format, args...), view: view{job: &job{}, world: w}}
	if j != nil {
		v.view = w.view(j)
		if v.broken {
			return
		}
		j.note(func(f *facts) { f.broken = r != needlessUnknown && r != uselessAction })
	}
	v.expected = explain(v)
	w.log(v.Job, "VIOLATION, %s: %s", r, v.text)

	w.mu.Lock()
	defer w.mu.Unlock()
	w.violations = append(w.violations, v)
}

// shortHistory returns the history of the violation's job and its relatives, with the faults
// that concerned all jobs.
func (v violation) shortHistory() string {
	w := v.world
	var text strings.Builder
	fmt.Fprintf(&text, "%s: %s %s\nfeatures: %v\n", v.rule, v.Job, v.text, w.only(allFeatures))

	if v.poison != "" {
		fmt.Fprintf(&text, "events: attempt limit %d, quiet %v\n", w.settings.maxAttempts, w.settings.quiet)
	}
	if v.api == sagas {
		fmt.Fprintf(&text, "partners (deduplicates, searchable, declares lag): %v\n", w.partners)
	}
	if v.expected != nil {
		fmt.Fprintln(&text, "known defect:", v.expected.defect)
	}

	related := []string{""}
	for j := v.job; j != nil && j.Job != ""; j = j.parent {
		related = append(related, j.Job, string(j.seen().id))
		fmt.Fprintf(&text, "%s: via %s for %q, %s\n", j.Job, j.api, j.scope.Caller, j.poison)
		if p := j.provider; p != nil {
			fmt.Fprintf(&text, "  %s: window %v, up to %d calls, searchable %v after %v (declared: %v), %+v\n",
				p.name, p.window, p.maxCalls, p.searchable, p.indexDelay, p.searchLag, p.settings)
		}
	}
	fmt.Fprintf(&text, "record: %s %s %s\n\n", v.record.ID, v.record.State, v.record.LastError)
	fmt.Fprintln(&text, "   seconds about    event (r1-3f is a process in the second slot)")

	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range w.history {
		checkout, _ := w.stepOf.Load(e.about)
		if slices.Contains(related, e.about) || checkout == v.job {
			fmt.Fprintf(&text, "%10.3f %-8.8s %s\n", e.at.Seconds(), e.about, fmt.Sprintf(e.format, e.args...))
		}
	}
	return text.String()
}
