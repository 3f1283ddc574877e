// Package mutants holds store drivers that are each wrong in one place. They judge the suite: a
// fault that storetest does not see here it would not see in a driver either.
//
// Does not promise that the faults are all that a driver can have: they are those that databases
// of many kinds tempt to.
package mutants

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/store"
)

// state is all rows as they are at one moment. It never changes: a write makes the next one.
type state map[store.Key]store.Row

// steps are what a driver can do wrong.
type steps struct {
	// get reads rows in the order of the keys.
	get func(d *driver, keys []store.Key) []store.Row
	// list answers a List.
	list func(s state, l store.List) []store.Row
	// recall gives a row that a decision asks for, as the database has it.
	recall func(k store.Key, row store.Row) store.Row
	// same reports whether a row that was read is unchanged.
	same func(was, now store.Row) bool
	// write changes one row of the next state.
	write func(next state, w store.Write) error
	// commit makes the next state the present one, unless a write has failed.
	commit func(ctx context.Context, d *driver, next state, err error) error
	// open gives a program's transaction to the program.
	open func(d, tx *driver) store.DB
	// rollback ends one that failed.
	rollback func(d, tx *driver)
	// again gives the data to another process, and after a restart.
	again func(d *data) *data
	// id names the database.
	id func(on *store.Instance) retryproof.InstallationID
	// ended reports why nothing may begin any more.
	ended func(ctx context.Context, d *driver) error
}

// data are what processes share.
type data struct {
	mu  sync.Mutex
	now state
}

// driver is a right one, small, that locks nothing: who writes finds out whether what it has read
// is as it was.
type driver struct {
	steps
	*data
	on *store.Instance
	// outer is the session that a program's transaction is, nil for the database itself.
	outer *session
	over  bool
}

func right() *driver {
	on := &store.Instance{}
	on.SetID(core.NewInstallationID(entropy.Token(entropy.System())))
	return &driver{on: on, data: &data{now: state{}}, steps: steps{get: get, list: list, same: slices.Equal[store.Row], write: write,
		recall: func(_ store.Key, row store.Row) store.Row { return row }, again: func(d *data) *data { return d },
		commit: commit, open: func(_, tx *driver) store.DB { return tx }, rollback: func(_, _ *driver) {}, id: (*store.Instance).ID, ended: ended}}
}

func (d *driver) present() state {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.now
}

func (d *driver) ID() retryproof.InstallationID { return d.id(d.on) }

func (d *driver) Update(ctx context.Context, op store.Op) error {
	if err := d.ended(ctx, d); err != nil {
		return err
	}
	return store.Run(ctx, d.on, op, func(context.Context) (store.Session, error) { return d.begin(), nil })
}

func (d *driver) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	return d.get(d, keys), d.ended(ctx, d)
}

func (d *driver) List(ctx context.Context, l store.List) ([]store.Row, error) {
	return d.list(d.present(), l), d.ended(ctx, d)
}

// Within is a transaction of the program's: a driver of its own, whose writes are done again on the
// database at the end.
func (d *driver) Within(ctx context.Context, fn func(store.DB) error) error {
	s := d.begin()
	tx := &driver{on: d.on, steps: d.steps, data: &data{now: s.base}, outer: s}
	err := func() error {
		defer func() { tx.over = true }()
		return fn(d.open(d, tx))
	}()
	if err != nil {
		d.rollback(d, tx)
		return err
	}
	if err := s.Write(ctx, s.writes); err != nil {
		return store.Conflict(err)
	}
	return nil
}

// session is one transaction.
type session struct {
	d      *driver
	base   state
	rests  map[store.Key]bool // on these rows
	writes []store.Write
}

func (d *driver) begin() *session {
	return &session{d: d, base: d.present(), rests: map[store.Key]bool{}}
}

func (s *session) Read(_ context.Context, keys []store.Key) ([]store.Row, error) {
	out := make([]store.Row, len(keys))
	for i, k := range keys {
		s.rests[k], out[i] = true, s.d.recall(k, s.base[k])
	}
	trip()
	return out, nil
}

func (s *session) Write(ctx context.Context, writes []store.Write) error {
	d := s.d
	d.mu.Lock()
	defer d.mu.Unlock()
	for k := range s.rests {
		if !d.same(s.base[k], d.now[k]) {
			return store.ErrRaced
		}
	}
	next := maps.Clone(d.now)
	for _, w := range writes {
		if err := d.write(next, w); err != nil {
			return d.commit(ctx, d, next, err)
		}
	}
	if d.outer != nil {
		maps.Copy(d.outer.rests, s.rests)
		d.outer.writes = append(d.outer.writes, writes...)
	}
	return d.commit(ctx, d, next, nil)
}

func (s *session) Abort(context.Context) {}

// trip lets others in, as a network would. Yielding alone may not, on a busy machine.
func trip() { _ = clock.System().Sleep(context.Background(), 100*time.Microsecond) }

func get(d *driver, keys []store.Key) []store.Row {
	s, out := d.present(), make([]store.Row, len(keys))
	for i, k := range keys {
		out[i] = s[k]
	}
	return out
}

func write(next state, w store.Write) error {
	row, err := w.Apply(next[w.Key])
	if row != nil {
		next[w.Key] = row
	} else if err == nil {
		delete(next, w.Key)
	}
	return err
}

func commit(_ context.Context, d *driver, next state, err error) error {
	if err == nil {
		d.now = next
	}
	return err
}

func ended(ctx context.Context, d *driver) error {
	switch {
	case ctx.Err() != nil:
		return store.Unavailable(ctx.Err())
	case d.over:
		return store.Invalid("the transaction is over")
	}
	return nil
}

func list(s state, l store.List) []store.Row { return listBy(store.Compare, false)(s, l) }

// listBy lists in the order of compare, with rows that have no value in the index if nulls says so.
func listBy(compare func(a, b store.Value) int, nulls bool) func(state, store.List) []store.Row {
	return func(s state, l store.List) []store.Row {
		order := l.Table.Order(l.Index)
		var out []store.Row
		for k, r := range s {
			if k.Table == l.Table && (nulls || r[order[0]].Kind != store.Null) && slices.Equal(r.Pick(order[:len(l.Prefix)]), l.Prefix) &&
				(l.After == nil || slices.CompareFunc(r.Pick(order[:len(l.After)]), l.After, compare) > 0) {
				out = append(out, r)
			}
		}
		slices.SortFunc(out, func(a, b store.Row) int { return slices.CompareFunc(a.Pick(order), b.Pick(order), compare) })
		return out[:min(len(out), l.Limit)]
	}
}
