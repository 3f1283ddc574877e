package stream

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/store"
)

// indexLag is after what time a list of events has what was written before: an index may lag.
const indexLag = time.Minute

// Recounts gives results that wait for a recount for a minute, those that wait longest first, as the last checkpoint has them.
func (j *Job[R, E]) Recounts(ctx context.Context, limit int) ([]R, error) {
	var out []R
	until := j.config.Clock.Now().Add(-indexLag)
	err := j.program.Tables.state.Each(ctx, j.db, store.List{Index: "recounts"}, func(s *saved[R]) bool {
		if s.recount.After(until) {
			return false
		}
		if s.job == j.config.Job {
			out = append(out, s.row)
		}
		return len(out) < limit
	})
	return out, err
}

// Correct sets results that somebody has counted anew from all events up to the last checkpoint, and ends their wait.
// Save before the recount; an event that comes during it would count twice, or not at all: leave its result for later.
// It leaves what Recounts does not give yet, and does nothing in a process that does not run the job.
func (j *Job[R, E]) Correct(ctx context.Context, rows []R) error {
	if !j.running {
		return nil
	}
	var cells, missing []*cell[R]
	for _, r := range rows {
		var c *cell[R]
		c, missing = j.cell(j.program.Tables.empty(r), missing)
		cells = append(cells, c)
	}
	if err := j.load(ctx, missing); err != nil {
		return err
	}
	until := j.config.Clock.Now().Add(-indexLag)
	for i, c := range cells {
		if c.recount.After(until) {
			continue // what was counted may lack the event that is waited for
		}
		if c.row != rows[i] || !c.recount.IsZero() {
			c.row, c.recount = rows[i], time.Time{}
			j.changed(c)
		}
	}
	return nil
}
