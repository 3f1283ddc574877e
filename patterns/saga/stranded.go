package saga

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/retryproof/retryproof/store"
)

const (
	// strandedAfter is how long a due saga that this runner cannot run is left to other replicas, such
	// as those of a newer release, before it is reported.
	strandedAfter = 10 * time.Minute

	maxExamined = 1000 // overdue sagas per call of findStranded
)

// canRun returns an error if this runner lacks the saga's definition or one of its steps.
func (r *Runner) canRun(rec *Record) error {
	d, known := r.definitions[rec.Name]
	if !known {
		return errors.New("no process runs its definition; restore it, or declare its rename with RenamedFrom")
	}
	for step := range strings.FieldsSeq(rec.steps) {
		if rec.State == Running && d.index(step) < 0 {
			return fmt.Errorf("its definition no longer has the step %q", step)
		}
	}
	return nil
}

// findStranded reports, for each name, the longest overdue saga that this runner cannot run.
func (r *Runner) findStranded(ctx context.Context) (int, error) {
	ctx, cancel := r.client.Clock.WithTimeout(ctx, time.Minute)
	defer cancel()

	overdue, reported := r.client.Clock.Now().Add(-strandedAfter), map[string]bool{}
	rows, err := sagas.Rows(ctx, r.records.db, store.List{Index: "due", Limit: maxExamined})
	for _, row := range rows {
		if problem := row.check(r.canRun); problem != nil && row.due.Before(overdue) && !reported[row.Name] {
			reported[row.Name] = true
			err = errors.Join(err, r.reportStranded(ctx, row.Record, problem))
		}
	}
	return 0, err
}

// reportStranded opens a conflict for the saga's name and, unless one was open, calls Config.Alert.
func (r *Runner) reportStranded(ctx context.Context, rec Record, problem error) error {
	r.observe(ObservedIncompatible, rec, Entry{})
	isNew, err := r.control.ReportStranded(ctx, "saga "+rec.Name, fmt.Sprintf("saga %s is paused: %v", rec.ID, problem))
	if isNew || err != nil {
		r.config.Alert(ctx, Alarm{Saga: rec, Cause: problem})
	}
	return err
}
