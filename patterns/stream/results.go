package stream

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// Tag says when a result was written: in which generation of the job's writers, and behind which of its barriers,
// which are the beginnings of checkpoints. Later is greater, also when the numbers of checkpoints go back after a restore.
type Tag int64

// barrierBits are those of a tag that hold the barrier.
const barrierBits = 40

func (t Tag) barrier() int64 { return int64(t) & (1<<barrierBits - 1) }

// jobRow is the fence of a job: each write checks that the generation is its own.
type jobRow struct {
	job        string
	generation int64
	run        string
	// barrier is the last that the table has seen.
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

// runRow is a run that has written once. One that was replaced is known by it, forever.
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

// Results writes the table of results of one job. Whoever else writes it, in whatever language, does the same:
// begins with Start and Restore, checks the generation in each transaction, and tags each row.
type Results[R comparable] struct {
	db         store.DB
	tables     *Tables[R]
	job        string
	generation int64
	tag        Tag
}

// NewResults returns a writer of a job's results. It writes nothing before Start.
func NewResults[R comparable](db store.DB, tables *Tables[R], job string) *Results[R] {
	return &Results[R]{db: db, tables: tables, job: job}
}

// Replaced reports whether an error says that a later run writes the results now. Nothing was written.
func Replaced(err error) bool { return retryproof.CodeOf(err) == retryproof.CodeStateChanged }

var errReplaced = retryproof.Reject(retryproof.CodeStateChanged, "a later run of the job writes its results now", nil)

// Start makes this the writer. A run that is not known yet replaces the one before for good; a higher attempt
// of the present run replaces the lower ones, and the same attempt joins its other writers. Whoever was
// replaced gets an error; see Replaced. It may be repeated with the same arguments.
func (w *Results[R]) Start(ctx context.Context, run string, attempt int, now time.Time) error {
	generation, err := store.UpdateResult(ctx, store.Named(w.db, "stream.start"), now, func(tx *store.Tx) (int64, error) {
		j, r := jobs.Get(tx, store.S(w.job)), runs.Get(tx, store.S(w.job), store.S(run))
		if j == nil {
			j = &jobRow{job: w.job}
		}
		switch {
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
		w.generation, w.tag = generation, Tag(generation<<barrierBits)
	}
	return err
}

// checkGeneration is the job's row in a decision, if this is still the writer.
func (w *Results[R]) checkGeneration(tx *store.Tx) (*jobRow, error) {
	if j := jobs.Get(tx, store.S(w.job)); j != nil && j.generation == w.generation {
		return j, nil
	}
	return nil, errReplaced
}

// Barrier begins a checkpoint: what is written from now on may not be in it. The checkpoint stores the tag.
// id is greater than that of every barrier before it in this generation.
func (w *Results[R]) Barrier(ctx context.Context, id int64, now time.Time) (Tag, error) {
	tag := Tag(w.generation<<barrierBits + id)
	err := w.db.Update(ctx, store.Op{Name: "stream.barrier", Now: now, Reads: []store.Key{jobs.At(store.S(w.job))}, Decide: func(tx *store.Tx) error {
		j, err := w.checkGeneration(tx)
		if err == nil && j.barrier < tag {
			j.barrier = tag
			jobs.Put(tx, j)
		}
		return err
	}})
	if err == nil {
		w.tag = tag
	}
	return tag, err
}

// Write sets results. After an error some of them may be there: write them again.
func (w *Results[R]) Write(ctx context.Context, rows []R, now time.Time) error {
	return w.change(ctx, rows, nil, now)
}

// writeBatch bounds the rows of one transaction, which others may wait for.
const writeBatch = 500

// change sets rows, and deletes those of them that are gone.
func (w *Results[R]) change(ctx context.Context, rows []R, gone map[R]bool, now time.Time) error {
	t := w.tables.results
	for part := range slices.Chunk(rows, writeBatch) {
		err := store.InParts(part, func(part []R) error {
			reads := []store.Key{jobs.At(store.S(w.job))}
			for _, r := range part {
				reads = append(reads, t.At(w.tables.key(w.job, r)...))
			}
			return w.db.Update(ctx, store.Op{Name: "stream.write", Now: now, Reads: reads, Decide: func(tx *store.Tx) error {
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
			}})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// State is what a restored checkpoint holds.
type State[R comparable] interface {
	// Get gives the results that it has for these keys, which are rows with nothing computed.
	Get(ctx context.Context, keys []R) ([]R, error)
	// Each gives all of them, until f returns false.
	Each(ctx context.Context, f func(R) bool) error
}

// Restore puts the table right after Start, before anything else is written: results that were written behind the
// checkpoint's barrier get the value that the checkpoint has for them, or go. The zero Tag is a start without
// a checkpoint. Its work follows what was written since; only a table that has not seen the barrier, such as an empty
// one, or that went on from another checkpoint, and may have lost rows to that, gets everything. It returns how many rows it has changed. After an error begin
// with Restore again.
func (w *Results[R]) Restore(ctx context.Context, checkpoint Tag, state State[R], now time.Time) (n int, err error) {
	w.tag = Tag(w.generation<<barrierBits + checkpoint.barrier())
	j, err := jobs.Find(ctx, w.db, store.S(w.job))
	if err != nil {
		return 0, err
	}
	if j == nil || j.barrier < checkpoint || j.barrier>>barrierBits > checkpoint>>barrierBits {
		if n, err = w.writeAll(ctx, state, now); err != nil {
			return n, err
		}
	}
	t := w.tables.results
	l := store.List{Index: "tags", Prefix: []store.Value{store.S(w.job)}, After: []store.Value{store.S(w.job), store.N(checkpoint - 1)}, Limit: writeBatch}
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
		l.After = append([]store.Value{store.S(w.job), store.N(last.tag)}, w.tables.key(w.job, last.row)[1:]...)
	}
}

func (w *Results[R]) writeAll(ctx context.Context, state State[R], now time.Time) (n int, err error) {
	var page []R
	write := func() error {
		n += len(page)
		err := w.Write(ctx, page, now)
		page = page[:0]
		return err
	}
	eachErr := state.Each(ctx, func(r R) bool {
		if page = append(page, r); len(page) == writeBatch {
			err = write()
		}
		return err == nil
	})
	if err != nil || eachErr != nil {
		return n, errors.Join(err, eachErr)
	}
	return n, write()
}
