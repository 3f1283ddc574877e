package stream

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/unwrap"
	"github.com/retryproof/retryproof/store"
)

// Audit checks the invariants of [Job] and [recounter] after each step of a registered job.
type Audit[R comparable, E any] struct {
	DB     store.DB // the job's database, without injected faults
	Evict  bool     // empties the cache whenever that is allowed, as if it were full
	Report func(...any)

	task    *task[R, E]
	initial map[*recounting[E]]R // each recounted row when its recount began
}

// Register is like the function [Register].
func (a *Audit[R, E]) Register(
	c *retryproof.Client[store.DB],
	source Source[E],
	program Program[R, E],
	recount recountFunc[R],
	config Config,
) (err error) {
	a.initial = map[*recounting[E]]R{}
	if a.task, err = newTask(c, source, program, recount, config); err != nil {
		return err
	}

	audited := a.task.clientTask()
	audited.RunOnce = func(ctx context.Context) (int, error) {
		defer a.afterStep()
		return a.task.runOnce(ctx)
	}
	return unwrap.Client(c).AddTask(audited)
}

func (a *Audit[R, E]) afterStep() {
	j := a.task.job
	errs := a.checkRecounter()
	if j.running {
		if a.Evict && len(j.unsaved) == 0 {
			j.evict(j.config.Clock.Now())
		}
		errs = slices.Concat(errs, a.checkCache(), a.checkAgainstCheckpoint(), a.checkRecounts())
	}
	if err := errors.Join(errs...); err != nil {
		a.Report(err)
	}
}

// violations collects the invariants that do not hold.
type violations []error

func (v *violations) require(holds bool, invariant string, subject any) {
	if !holds {
		*v = append(*v, fmt.Errorf("%s: %+v", invariant, subject))
	}
}

func countIf[T any](list []T, f func(T) bool) (n int) {
	for _, v := range list {
		if f(v) {
			n++
		}
	}
	return n
}

// onceIf reports whether n is 1 if the condition holds, and 0 otherwise.
func onceIf(condition bool, n int) bool { return condition && n == 1 || !condition && n == 0 }

func (a *Audit[R, E]) checkCache() (v violations) {
	j := a.task.job
	for key, c := range j.rows {
		isThis := func(other *cell[R, E]) bool { return other == c }
		v.require(j.rows[c.key] == c && j.program.Tables.empty(key) == c.key, "Job 1", c)
		v.require(onceIf(c.unwritten, countIf(j.unwritten, isThis)), "Job 2, unwritten", c)
		v.require(onceIf(c.unsaved, countIf(j.unsaved, isThis)), "Job 2, unsaved", c)
	}
	for _, c := range slices.Concat(j.unwritten, j.unsaved) {
		v.require(j.rows[c.key] == c && c.unsaved, "Job 2, cached", c)
	}
	return v
}

func (a *Audit[R, E]) checkAgainstCheckpoint() (v violations) {
	j, tables := a.task.job, a.task.job.program.Tables
	var cells []*cell[R, E]
	keys := []store.Key{checkpoints.At(store.S(j.config.Job))}
	for _, c := range j.rows {
		if !c.unsaved {
			cells = append(cells, c)
			keys = append(keys, tables.state.At(tables.key(c.job, c.key)...))
		}
	}

	found, err := a.DB.Read(context.Background(), keys...)
	if err != nil {
		return violations{err}
	}
	if checkpoints.Decode("", found[0]).generation != j.last.generation {
		return nil // this process is fenced, and has not noticed yet
	}

	for i, c := range cells {
		want := saved[R]{row: c.key}
		if s := tables.state.Decode("", found[i+1]); s != nil {
			want = *s
		}
		v.require(c.row == want.row && c.recount.Equal(want.recount), "Job 3", c)
	}
	return v
}

func (a *Audit[R, E]) checkRecounts() (v violations) {
	j, attempts := a.task.job, a.task.recounter.attempts
	for _, running := range attempts {
		v.require(j.isCurrent(running.cell), "Job 4, cached", running.cell)
	}

	for _, c := range j.rows {
		n := countIf(attempts, func(other *attempt[R, E]) bool { return other.cell == c })
		v.require(onceIf(c.recounting != nil, n), "recounter 2", c)
		if c.recounting == nil {
			continue
		}

		row, known := a.initial[c.recounting]
		if !known { // it has begun at the end of this step
			row, a.initial[c.recounting] = c.row, c.row
		}
		for _, data := range c.recounting.later {
			row = j.program.Step(row, data)
		}
		v.require(!c.recount.IsZero(), "Job 4, marked", c)
		v.require(row == c.row, "Job 5", c)
	}
	return v
}

func (a *Audit[R, E]) checkRecounter() (v violations) {
	r := a.task.recounter
	retrying := countIf(r.attempts, func(running *attempt[R, E]) bool { return r.failures[running.cell.key] > 0 })
	v.require(len(r.attempts) <= maxRecounts && retrying <= maxRetries, "recounter 1", r.attempts)

	v.require(len(r.failures) == len(r.retries)+retrying, "recounter 3", r.failures)
	for key := range r.failures {
		waiting := countIf(r.retries, func(other retry[R]) bool { return other.key == key })
		running := countIf(r.attempts, func(other *attempt[R, E]) bool { return other.cell.key == key })
		v.require(waiting+running == 1, "recounter 3", key)
	}
	return v
}
