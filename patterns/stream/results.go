package stream

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Tag is stored with each result row and orders the writes. It combines the writer's generation,
// which increases with every takeover, with the number of its latest checkpoint. It therefore keeps
// increasing even if checkpoint numbers go back after a restore.
type Tag int64

// barrierBits is the number of low bits of a Tag that hold the checkpoint number. The high bits
// hold the writer's generation, which increases whenever a writer takes over the job.
const barrierBits = 40

func (t Tag) barrier() int64 { return int64(t) & (1<<barrierBits - 1) }

// jobRow identifies the current writer of a job's results. Its generation is a fencing token, which
// increases with every takeover and is checked by every write.
type jobRow struct {
	job        string
	generation int64
	run        string
	// barrier is the Tag of the latest checkpoint that a writer has started with [Results.Barrier].
	barrier Tag
}

var jobs = store.NewTable("stream_jobs", func(j *jobRow, c *store.Columns) {
	store.Text(c, "job", &j.job)
	c.Key()
	c.Changes()
	store.Int(c, "generation", &j.generation)
	store.Text(c, "run", &j.run)
	store.Int(c, "barrier", &j.barrier)
})

// runRow permanently records a run (one start of a job, with a unique ID), so that a run that was
// replaced cannot take over again.
type runRow struct {
	job, run string
	attempt  int
}

var runs = store.NewTable("stream_runs", func(r *runRow, c *store.Columns) {
	store.Text(c, "job", &r.job)
	store.Text(c, "run", &r.run)
	c.Key()
	c.Changes()
	store.Int(c, "attempt", &r.attempt)
})

// Results writes the results table of one job. Other writers, in any language, must follow the same
// protocol: call Start and Restore first, check in every transaction that no other writer has taken
// over (the job's generation is unchanged), and store a [Tag] with every row.
type Results[R comparable] struct {
	db         store.DB
	tables     *Tables[R]
	job        string
	run        string
	generation int64
	tag        Tag
}

// NewResults returns a writer of a job's results. It writes nothing before Start.
func NewResults[R comparable](db store.DB, tables *Tables[R], job string) *Results[R] {
	return &Results[R]{db: db, tables: tables, job: job}
}

// LastBarrier returns the [Tag] of the latest checkpoint started for a job, or 0. The Tag changes
// with every checkpoint, even if another program, such as Apache Flink, writes the job's results.
func LastBarrier(ctx context.Context, db store.DB, job string) (Tag, error) {
	j, err := jobs.Find(ctx, db, store.S(job))
	if j == nil {
		return 0, err
	}
	return j.barrier, nil
}

// Replaced reports whether err means that another process has taken over writing the job's results,
// or that the database has lost this process's last checkpoint, for example in a failover. In both
// cases nothing was written.
func Replaced(err error) bool { return retrytype.CodeOf(err) == retrytype.CodeStateChanged }

var errReplaced = retrytype.Reject(retrytype.CodeStateChanged,
	"stream: a newer run has taken over the job, so this process can no longer write its results", nil)

// Start makes w the writer of the job's results. run is a unique ID for one launch of the job, and
// attempt counts the restarts within that launch. A new run permanently replaces the previous one.
// Within a run, a higher attempt replaces lower ones, and writers of the same attempt share the
// table. A replaced writer's calls fail with an error that satisfies [Replaced]. Start is
// idempotent.
func (w *Results[R]) Start(ctx context.Context, run string, attempt int, now time.Time) error {
	db := store.Named(w.db, "stream.start")
	generation, err := store.UpdateResult(ctx, db, now, func(tx *store.Tx) (int64, error) {
		j := cmp.Or(jobs.Get(tx, store.S(w.job)), &jobRow{job: w.job})
		r := runs.Get(tx, store.S(w.job), store.S(run))

		switch {
		// This run has started before, and a newer run or attempt has replaced it since.
		case r != nil && (j.run != run || attempt < r.attempt):
			return 0, errReplaced
		case r == nil || attempt > r.attempt:
			j.generation++
			j.run = run
			jobs.Put(tx, j)
			runs.Put(tx, &runRow{w.job, run, attempt})
		}
		return j.generation, nil
	}, jobs.At(store.S(w.job)), runs.At(store.S(w.job), store.S(run)))
	if err == nil {
		w.run, w.generation, w.tag = run, generation, Tag(generation<<barrierBits)
	}
	return err
}

// checkGeneration returns the job's row, or an error if another writer has taken over. It compares
// the run ID as well as the generation number, because two database primaries in a split brain can
// issue the same number.
func (w *Results[R]) checkGeneration(tx *store.Tx) (*jobRow, error) {
	if j := jobs.Get(tx, store.S(w.job)); j != nil && j.generation == w.generation && j.run == w.run {
		return j, nil
	}
	return nil, errReplaced
}

// Barrier marks the start of checkpoint number id and returns the [Tag] to store in that
// checkpoint. Restoring the checkpoint rolls back the rows written after this call. id must
// increase until another writer takes over.
func (w *Results[R]) Barrier(ctx context.Context, id int64, now time.Time) (Tag, error) {
	tag := Tag(w.generation<<barrierBits + id)
	err := w.db.Update(ctx, store.Op{
		Name:  "stream.barrier",
		Now:   now,
		Reads: []store.Key{jobs.At(store.S(w.job))},
		Decide: func(tx *store.Tx) error {
			j, err := w.checkGeneration(tx)
			if err == nil && j.barrier < tag {
				j.barrier = tag
				jobs.Put(tx, j)
			}
			return err
		},
	})
	if err == nil {
		w.tag = tag
	}
	return tag, err
}

// Write inserts or replaces rows in the job's results table. After an error, some may have been
// written; retry all of them.
func (w *Results[R]) Write(ctx context.Context, rows []R, now time.Time) error {
	return w.change(ctx, rows, nil, now)
}

// writeBatch limits the rows per transaction, to keep lock times short.
const writeBatch = 500

// change writes rows to the results table, except that it deletes those listed in gone.
func (w *Results[R]) change(ctx context.Context, rows []R, gone map[R]bool, now time.Time) error {
	t := w.tables.results
	for part := range slices.Chunk(rows, writeBatch) {
		err := store.InParts(part, func(part []R) error {
			reads := []store.Key{jobs.At(store.S(w.job))}
			for _, r := range part {
				reads = append(reads, t.At(w.tables.key(w.job, r)...))
			}

			return w.db.Update(ctx, store.Op{
				Name:  "stream.write",
				Now:   now,
				Reads: reads,
				Decide: func(tx *store.Tx) error {
					if _, err := w.checkGeneration(tx); err != nil {
						return err
					}
					for _, r := range part {
						if gone[r] {
							t.Delete(tx, w.tables.key(w.job, r)...)
						} else {
							t.Put(tx, &result[R]{w.job, r, w.tag})
						}
					}
					return nil
				},
			})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// State provides the results in a checkpoint, to which [Results.Restore] rolls the results table
// back.
type State[R comparable] interface {
	// Get returns the results that exist for keys, which are rows with only key fields set.
	Get(ctx context.Context, keys []R) ([]R, error)
	// Each calls f for every result until f returns false.
	Each(ctx context.Context, f func(R) bool) error
}

// Restore rolls the results table back to a checkpoint and returns the number of rows changed.
// Rows written since the checkpoint began are reset to their values in state, or deleted if state
// lacks them. For example, a total is 100 in the checkpoint, and has risen to 130 when the job crashes.
// Restore resets it to 100, and the job then counts the later events again.
//
// checkpoint is the Tag that [Results.Barrier] returned when that checkpoint began. The zero Tag means
// that there is no checkpoint. Call Restore after [Results.Start] and before any write, and call it
// again after an error.
//
// The cost is normally proportional to the writes since that Barrier call. In two cases the table may
// lack some of the checkpoint's rows, so Restore writes every row of state:
//
//   - The database has no record of the Barrier call, as when it is empty.
//   - A later writer has since started a checkpoint, as when a release is rolled back to an older
//     savepoint. That writer may have deleted rows that this checkpoint has.
func (w *Results[R]) Restore(
	ctx context.Context,
	checkpoint Tag,
	state State[R],
	now time.Time,
) (n int, err error) {
	// A tag holds the writer's generation in its high bits, and a checkpoint number in its low bits.
	w.tag = Tag(w.generation<<barrierBits + checkpoint.barrier())
	j, err := jobs.Find(ctx, w.db, store.S(w.job))
	if err != nil {
		return 0, err
	}
	barrierMissing := j == nil || j.barrier < checkpoint
	laterWriter := j != nil && j.barrier>>barrierBits > checkpoint>>barrierBits
	if barrierMissing || laterWriter {
		if n, err = w.writeAll(ctx, state, now); err != nil {
			return n, err
		}
	}

	// Page through the rows written since the checkpoint, in tag order. The variable mine is the
	// lowest tag of this writer's generation. Rows with that tag or a higher one were written by this
	// writer, and need no rollback.
	t := w.tables.results
	l := store.List{
		Index:  "tags",
		Prefix: []store.Value{store.S(w.job)},
		After:  []store.Value{store.S(w.job), store.N(checkpoint - 1)},
		Limit:  writeBatch,
	}

	for mine := Tag(w.generation << barrierBits); ; {
		page, err := t.Rows(ctx, w.db, l)
		if err != nil {
			return n, err
		}

		var keys []R
		for _, r := range page {
			if r.tag < mine {
				keys = append(keys, w.tables.empty(r.row))
			}
		}

		if len(keys) > 0 {
			held, err := state.Get(ctx, keys)
			if err != nil {
				return n, err
			}

			n += len(keys)

			// Rows that the checkpoint holds get their old values, and the others are deleted.
			gone := map[R]bool{}
			for _, key := range keys {
				gone[key] = true
			}

			for _, r := range held {
				delete(gone, w.tables.empty(r))
			}

			keys = slices.DeleteFunc(keys, func(key R) bool { return !gone[key] })
			if err := w.change(ctx, slices.Concat(held, keys), gone, now); err != nil {
				return n, err
			}
		}

		if len(page) < writeBatch || page[len(page)-1].tag >= mine {
			return n, nil
		}

		last := page[len(page)-1]

		// The index is ordered by job, tag and the rest of the row's primary key. The primary key
		// begins with the job too, so [1:] leaves that column out.
		l.After = append([]store.Value{store.S(w.job), store.N(last.tag)}, w.tables.key(w.job, last.row)[1:]...)
	}
}

// writeAll writes every result in state to the results table, in batches, and returns their number.
func (w *Results[R]) writeAll(ctx context.Context, state State[R], now time.Time) (n int, err error) {
	var page []R
	write := func() error {
		n += len(page)
		err := w.Write(ctx, page, now)
		page = page[:0]
		return err
	}

	eachErr := state.Each(ctx, func(r R) bool {
		page = append(page, r)
		if len(page) == writeBatch {
			err = write()
		}
		return err == nil
	})
	if err != nil || eachErr != nil {
		return n, errors.Join(err, eachErr)
	}
	err = write()
	return n, err
}
