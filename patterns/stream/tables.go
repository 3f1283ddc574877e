package stream

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/store"
)

// Tables keep the results R of a kind of job: as others see them, and as the last checkpoint has them.
type Tables[R comparable] struct {
	results *store.Table[result[R]]
	state   *store.Table[saved[R]]
}

// result is a row that others see.
type result[R any] struct {
	job string
	row R
	tag Tag
}

// saved is a row of the last checkpoint.
type saved[R any] struct {
	job string
	row R
	// recount is since when the row waits for one.
	recount time.Time
}

// NewTables declares the tables stream_NAME and stream_NAME_state. columns maps every field of an R, as in
// [store.NewTable]: its key of three columns at most, Key, Changes, and what is computed.
func NewTables[R comparable](name string, columns func(*R, *store.Columns)) *Tables[R] {
	return &Tables[R]{
		results: store.NewTable("stream_"+name, func(r *result[R], c *store.Columns) {
			store.Text(c, "job", &r.job)
			columns(&r.row, c)
			store.Int(c, "tag", &r.tag)
		}, store.Index{Name: "tags", By: []string{"job", "tag"}}),
		state: store.NewTable("stream_"+name+"_state", func(s *saved[R], c *store.Columns) {
			store.Text(c, "job", &s.job)
			columns(&s.row, c)
			c.Time("recount_at", &s.recount)
		}, store.Index{Name: "recounts", By: []string{"recount_at"}}),
	}
}

// Schemas are all tables that a job of this kind needs.
func (t *Tables[R]) Schemas() []*store.Schema {
	return []*store.Schema{t.results.Schema, t.state.Schema, jobs.Schema, runs.Schema, checkpoints.Schema, chunks.Schema, deadLetters.Schema}
}

// key is that of a row in both tables.
func (t *Tables[R]) key(job string, row R) []store.Value {
	return t.results.Encode(&result[R]{job: job, row: row})[:t.results.Key]
}

// empty is the row with the same key and nothing computed.
func (t *Tables[R]) empty(row R) R {
	r := t.results.Encode(&result[R]{row: row})
	clear(r[t.results.Key:])
	return t.results.Decode("", r).row
}

// Each reads the results of a job as others see them, in the order of their keys, until f returns false.
// prefix are the values of the first columns of their key, after the position behind which to begin; both may be left out.
func (t *Tables[R]) Each(ctx context.Context, db store.DB, job string, prefix, after []store.Value, f func(R) bool) error {
	l := store.List{Prefix: append([]store.Value{store.S(job)}, prefix...)}
	if after != nil {
		l.After = append([]store.Value{store.S(job)}, after...)
	}
	return t.results.Each(ctx, db, l, func(r *result[R]) bool { return f(r.row) })
}

// Get reads results of a job as others see them, in the order of the keys, which are rows with nothing computed. For
// one that is not there it gives the key.
func (t *Tables[R]) Get(ctx context.Context, db store.DB, job string, keys []R) ([]R, error) {
	found, err := t.read(ctx, db, t.results.Schema, job, keys)
	if err != nil {
		return nil, err
	}
	out := slices.Clone(keys)
	for i, r := range found {
		if r != nil {
			out[i] = t.results.Decode(db.ID(), r).row
		}
	}
	return out, nil
}

// read gives the rows of one of the two tables, in as many parts as the database needs.
func (t *Tables[R]) read(ctx context.Context, db store.DB, from *store.Schema, job string, keys []R) (out []store.Row, err error) {
	at := make([]store.Key, len(keys))
	for i, k := range keys {
		at[i] = from.At(t.key(job, k)...)
	}
	err = store.InParts(at, func(part []store.Key) error {
		found, err := db.Read(ctx, part...)
		out = append(out, found...)
		return err
	})
	return out, err
}
