package sim

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// The twins of the totals' rules stand between the job and its database: they show the job other rows
// than there are, or write others.

// sink is a database in memory as such a twin has it.
type sink struct {
	*memory.Store
	// shown is what a list gives, read what a row is when somebody asks for it, written what becomes of a
	// write. Each defaults to nothing else.
	shown   func(l store.List, rows []store.Row) []store.Row
	read    func(t *store.Schema, r store.Row) store.Row
	written func(w *store.Write)
}

// Update is store.DB's.
func (s *sink) Update(ctx context.Context, op store.Op) error {
	return store.Run(ctx, &s.Instance, op, func(context.Context) (store.Session, error) { return sinkSession{s.Session(), s}, nil })
}

// Read is store.DB's.
func (s *sink) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	return sinkSession{s.Session(), s}.Read(ctx, keys)
}

// List is store.DB's.
func (s *sink) List(ctx context.Context, l store.List) ([]store.Row, error) {
	rows, err := s.Store.List(ctx, l)
	if s.shown != nil {
		rows = s.shown(l, rows)
	}
	return rows, err
}

type sinkSession struct {
	store.Session
	s *sink
}

func (x sinkSession) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	rows, err := x.Session.Read(ctx, keys)
	for i, r := range rows {
		if r != nil && x.s.read != nil {
			rows[i] = x.s.read(keys[i].Table, r)
		}
	}
	return rows, err
}

func (x sinkSession) Write(ctx context.Context, writes []store.Write) error {
	if x.s.written != nil {
		for i := range writes {
			x.s.written(&writes[i])
		}
	}
	return x.Session.Write(ctx, writes)
}

// column is the place of a column; -1 when the table has none of that name.
func column(t *store.Schema, name string) int {
	return slices.IndexFunc(t.Columns, func(c store.Column) bool { return c.Name == name })
}

// withNumber is the row with another number in a column.
func withNumber(r store.Row, at int, n int64) store.Row {
	r = slices.Clone(r)
	r[at] = store.N(n)
	return r
}

const (
	checkpointTable = "stream_checkpoints"
	idTable         = "stream_ids"
	changesTable    = "ledger_changes"
)

// crashing lets the totals' job die often.
func crashing(t Totals) func(*Plan) {
	return func(p *Plan) {
		p.Totals, p.Stores, p.Regions = t, nil, nil
		p.Chaos.Crash = max(p.Chaos.Crash, 0.03)
		p.HealFor += 2 * t.Away
	}
}

// lateOrders is a world in which the ids of the first payments are forgotten.
func lateOrders(p *Plan) {
	p.Totals, p.Stores, p.Regions = Totals{Older: true, LateOrders: true}, nil, nil
	p.IntentsEach = max(p.IntentsEach, 2)
}

// IDLife is how long ids live where the time of the machine counts.
const IDLife = 2 * time.Hour

// noFlush is without full-flush.
func noFlush(db *memory.Store, _ func() time.Time) store.DB {
	return &sink{Store: db, shown: func(l store.List, rows []store.Row) []store.Row {
		if l.Index == "tags" {
			return nil
		}
		return rows
	}}
}

// taggedByCompletion is without barrier-tag. The notice of a completed checkpoint comes with the next one.
func taggedByCompletion(db *memory.Store, _ func() time.Time) store.DB {
	var last, complete int64
	return &sink{Store: db, written: func(w *store.Write) {
		at := column(w.Key.Table, "tag")
		switch {
		case at < 0 || w.Row == nil:
		case w.Key.Table.Name != checkpointTable:
			w.Row = withNumber(w.Row, at, min(w.Row[at].Int, complete))
		case w.Row[at].Int != last:
			last, complete = w.Row[at].Int, last
		}
	}}
}

// seenOutside is without checkpointed-dedup.
func seenOutside(db *memory.Store, _ func() time.Time) store.DB {
	seen := map[store.Key]bool{}
	return &sink{Store: db, shown: func(l store.List, rows []store.Row) []store.Row {
		if l.Table.Name != changesTable {
			return rows
		}
		return slices.DeleteFunc(rows, func(r store.Row) bool {
			k := l.Table.Of(r)
			known := seen[k]
			seen[k] = true
			return known
		})
	}}
}

// noFloor is without watermark-floor.
func noFloor(db *memory.Store, _ func() time.Time) store.DB {
	return &sink{Store: db, read: func(t *store.Schema, r store.Row) store.Row {
		if t.Name != checkpointTable {
			return r
		}
		return withNumber(r, column(t, "watermark"), 0)
	}}
}

// expiredByClock is without event-time-expiry.
func expiredByClock(db *memory.Store, now func() time.Time) store.DB {
	wrote := map[store.Key]time.Time{}
	return &sink{Store: db,
		written: func(w *store.Write) {
			if w.Key.Table.Name == idTable {
				wrote[w.Key] = now()
			}
		},
		shown: func(l store.List, rows []store.Row) []store.Row {
			return slices.DeleteFunc(rows, func(r store.Row) bool {
				return l.Table.Name == idTable && now().Sub(wrote[l.Table.Of(r)]) > IDLife
			})
		}}
}
