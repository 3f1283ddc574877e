package stream

// This file keeps the results in memory between checkpoints.

import (
	"context"
	"maps"
	"time"
)

// cell is one result row cached in memory, with flags that track whether its changes have reached
// the results table and a checkpoint.
type cell[R, E any] struct {
	saved[R]
	key R // the row with only its key fields, as the database returns them

	unwritten, unsaved, published bool

	// markedAt is when this process last marked the row for a recount, or zero.
	markedAt time.Time

	// recounting is the recount of the row that is in progress, or nil.
	recounting *recounting[E]

	// fingerprint is the default fingerprint of the row's events, or zero until it is first needed.
	fingerprint uint32
}

// cell returns the cached result for key. If there is none, it caches an empty one and appends it
// to missing, the list of results that the caller must load.
func (j *Job[R, E]) cell(key R, missing []*cell[R, E]) (*cell[R, E], []*cell[R, E]) {
	// Keys that differ in Go, such as one time in two locations, can be the same key in the database.
	stored := j.program.Tables.empty(key)
	c := j.rows[stored]
	if c == nil {
		c = &cell[R, E]{key: stored, saved: saved[R]{job: j.config.Job, row: key}}
		j.rows[stored] = c
		missing = append(missing, c)
	}

	j.rows[key] = c // so that the next event with this key needs no conversion
	return c, missing
}

// load fills the given cache entries with their result rows as of the last checkpoint. After an
// error, the job discards its in-memory state and restarts from the checkpoint.
func (j *Job[R, E]) load(ctx context.Context, cells []*cell[R, E]) error {
	if len(cells) == 0 {
		return nil
	}

	t := j.program.Tables
	keys := make([]R, len(cells))
	for i, c := range cells {
		keys[i] = c.row
	}

	found, err := t.read(ctx, j.db, t.state.Schema, j.config.Job, keys)
	if err != nil {
		j.running = false
		return err
	}

	for i, r := range found {
		if r != nil {
			cells[i].saved = *t.state.Decode(j.db.ID(), r)
		}
	}
	return nil
}

// changed queues a modified result for both the next write to the results table and the next
// checkpoint.
func (j *Job[R, E]) changed(c *cell[R, E]) {
	if !c.unwritten {
		c.unwritten = true
		j.unwritten = append(j.unwritten, c)
	}
	j.markUnsaved(c)
}

func (j *Job[R, E]) markUnsaved(c *cell[R, E]) {
	if !c.unsaved {
		c.unsaved = true
		j.unsaved = append(j.unsaved, c)
	}
}

// maxRows is the number of result rows in memory above which a checkpoint empties the cache. Rows
// are reloaded from the checkpoint as needed.
const maxRows = 100_000

// evict empties the cache. It requires that a checkpoint has saved every result.
func (j *Job[R, E]) evict(now time.Time) {
	// Only the cache knows that a row was marked recently or is being recounted, so those rows stay. The
	// other forms of their keys do not, because each event can bring a new one.
	maps.DeleteFunc(j.rows, func(key R, c *cell[R, E]) bool {
		needed := c.recounting != nil || isRecent(c.markedAt, now)
		return !needed || key != c.key
	})
}
