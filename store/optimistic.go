package store

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/retryproof/retryproof/internal/core"
)

// Optimistic is somebody's transaction in a database that keeps none open. It locks nothing, keeps
// what it writes to itself, and lands at its end if everything that it has read is still so. Use
// [Transact]. Safe for concurrent use.
type Optimistic struct {
	db   DB
	on   *Instance
	mu   sync.Mutex
	over bool
	// read is what the database had, rows what the transaction will write, sums what it will add.
	read, rows, sums map[Key]Row
}

// Transact runs fn in a transaction. When fn returns nil, write gets what the transaction has read
// and what it changes, to write all of that, or nothing with ErrRaced when something that was read
// is different by now: then the error is CodeConflict. An error of fn is returned as it is.
func Transact(db DB, on *Instance, fn func(tx *Optimistic) error, write func(read map[Key]Row, writes []Write) error) error {
	t := &Optimistic{db: db, on: on, read: map[Key]Row{}, rows: map[Key]Row{}, sums: map[Key]Row{}}
	defer t.end()
	if err := fn(t); err != nil {
		return err
	}
	t.end()
	err := write(t.read, t.writes())
	if errors.Is(err, ErrRaced) {
		return Conflict(err)
	}
	return err
}

func (t *Optimistic) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.over = true
}

func (t *Optimistic) writes() (out []Write) {
	for k, row := range t.rows { // order: sorted below
		if old := t.read[k]; old != nil || row != nil {
			out = append(out, Write{Key: k, Row: row, Insert: old == nil, Old: old})
		}
	}
	for k, row := range t.sums { // order: sorted below
		out = append(out, Write{Key: k, Row: row, Add: true})
	}
	slices.SortFunc(out, func(a, b Write) int { return CompareKeys(a.Key, b.Key) })
	return out
}

func (t *Optimistic) lock(ctx context.Context) error {
	if ctx.Err() != nil {
		return Unavailable(context.Cause(ctx))
	}
	if t.mu.Lock(); t.over {
		t.mu.Unlock()
		return Invalid("the transaction is over: what is written now would be lost")
	}
	return nil
}

// ID is DB's.
func (t *Optimistic) ID() core.InstallationID { return t.on.ID() }

// Update is DB's.
func (t *Optimistic) Update(ctx context.Context, op Op) error {
	if err := t.lock(ctx); err != nil {
		return err
	}
	defer t.mu.Unlock()
	return Run(ctx, t.on, op, func(context.Context) (Session, error) { return part{t}, nil })
}

// Read is DB's.
func (t *Optimistic) Read(ctx context.Context, keys ...Key) ([]Row, error) {
	if err := t.lock(ctx); err != nil {
		return nil, err
	}
	defer t.mu.Unlock()
	return part{t}.Read(ctx, keys)
}

// List is DB's. It joins what the database has with what the transaction has written.
func (t *Optimistic) List(ctx context.Context, l List) ([]Row, error) {
	if err := t.lock(ctx); err != nil {
		return nil, err
	}
	defer t.mu.Unlock()
	more := l
	more.Limit += len(t.rows)
	out, err := t.db.List(ctx, more)
	if err != nil {
		return nil, err
	}
	out = slices.DeleteFunc(out, func(row Row) bool { _, changed := t.rows[l.Table.Of(row)]; return changed })
	order := l.Table.Order(l.Index)
	for k, row := range t.rows { // order: sorted below
		if k.Table == l.Table && row != nil && l.has(row, order) {
			out = append(out, row)
		}
	}
	slices.SortFunc(out, By(order))
	return out[:min(len(out), l.Limit)], nil
}

// has reports whether a row is in the list, but for its limit.
func (l List) has(row Row, order []int) bool {
	indexed := l.Index == "" || row[order[0]].Kind != Null
	return indexed && ComparePart(row, l.Prefix, order) == 0 && (l.After == nil || ComparePart(row, l.After, order) > 0)
}

// part is one Update of the transaction.
type part struct{ t *Optimistic }

// Read implements Session.
func (p part) Read(ctx context.Context, keys []Key) ([]Row, error) {
	var unread []Key
	for _, k := range keys {
		if _, known := p.t.read[k]; !known && !slices.Contains(unread, k) {
			unread = append(unread, k)
		}
	}
	if len(unread) > 0 {
		rows, err := p.t.db.Read(ctx, unread...)
		if err != nil {
			return nil, err
		}
		for i, k := range unread {
			p.t.read[k] = rows[i]
		}
	}
	out := make([]Row, len(keys))
	for i, k := range keys {
		out[i] = p.t.read[k]
		if row, written := p.t.rows[k]; written {
			out[i] = row
		}
		if more := p.t.sums[k]; more != nil {
			out[i], _ = Sum(k.Table, out[i], more)
		}
	}
	return out, nil
}

// Write implements Session.
func (p part) Write(ctx context.Context, writes []Write) error {
	sums := map[Key]Row{}
	for _, w := range writes {
		if !w.Add {
			there, err := p.Read(ctx, []Key{w.Key})
			if err != nil {
				return err
			}
			if w.Insert && there[0] != nil {
				return ErrRaced
			}
			continue
		}
		if _, dropped := p.t.rows[w.Key]; dropped {
			return Invalid("a sum is dropped and added to in one transaction")
		}
		sum, ok := Sum(w.Key.Table, p.t.sums[w.Key], w.Row)
		if !ok {
			return Overflow()
		}
		sums[w.Key] = sum
	}
	for _, w := range writes {
		if w.Add {
			p.t.sums[w.Key] = sums[w.Key]
		} else {
			p.t.rows[w.Key] = w.Row
			delete(p.t.sums, w.Key)
		}
	}
	return nil
}

// Abort implements Session.
func (part) Abort(context.Context) {}
