package saga

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/store"
)

const (
	// strandedAfter is how long a due saga that this runner cannot run is left to other replicas, such
	// as those of a newer release, before it is reported.
	strandedAfter = 10 * time.Minute

	maxExamined = 1000 // sagas of each name per call of findStranded
)

// canRun returns an error if this runner cannot read the saga's log, or lacks its definition or one of
// its steps.
func (r *Runner) canRun(rec *sagaRow) error {
	if len(rec.log) > 0 { // the scheduler's scans omit a long one
		if _, err := DecodeLog(rec.log); err != nil {
			return err
		}
	}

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

// findStranded reports, for each name, an overdue saga that this runner cannot run.
func (r *Runner) findStranded(ctx context.Context) (int, error) {
	ctx, cancel := r.client.Clock.WithTimeout(ctx, time.Minute)
	defer cancel()

	overdue, service := r.client.Clock.Now().Add(-strandedAfter), store.Value{Kind: store.Blob, Text: r.client.Service}
	list, reported := store.List{Index: scheduler.Index.Name, Prefix: []store.Value{service}, Limit: maxExamined}, ""
	for {
		rows, err := sagas.Rows(ctx, r.db, list)
		for _, row := range rows {
			if problem := r.canRun(row); problem != nil && row.item.Due().Before(overdue) && row.Name != reported {
				reported, err = row.Name, errors.Join(err, r.reportStranded(ctx, row.Record, problem))
			}
			list.After = []store.Value{service, {Kind: store.Blob, Text: row.Name}}
		}
		if err != nil || len(rows) < maxExamined {
			return 0, err
		}
	}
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
