package bboltstore

import (
	"bytes"
	"context"

	"go.etcd.io/bbolt"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// view is the database as one transaction sees it.
type view struct {
	file    *file
	tx      *bbolt.Tx
	changed bool
}

func (v *view) ended(ctx context.Context) error {
	switch {
	case ctx.Err() != nil:
		return store.Unavailable(context.Cause(ctx))
	case v.tx.DB() == nil:
		return store.Invalid("the transaction is over")
	}
	return nil
}

// ID implements [store.DB].
func (v *view) ID() retryproof.InstallationID { return v.file.ID() }

// Update implements [store.DB].
func (v *view) Update(ctx context.Context, op store.Op) error {
	if err := v.ended(ctx); err != nil {
		return err
	}
	return store.Run(ctx, &v.file.Instance, op, func(context.Context) (store.Session, error) { return session{v}, nil })
}

// Read implements [store.DB].
func (v *view) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if err := v.ended(ctx); err != nil {
		return nil, err
	}
	rows := make([]store.Row, len(keys))
	for i, k := range keys {
		rows[i] = v.get(k)
	}
	return rows, nil
}

func (v *view) get(k store.Key) store.Row {
	return decode(v.tx.Bucket(bucket(k.Table, "")).Get(encode(k.Values())))
}

// List implements [store.DB].
func (v *view) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if err := v.ended(ctx); err != nil {
		return nil, err
	}
	prefix := encode(l.Prefix)
	from := prefix
	if l.After != nil {
		from = append(encode(l.After), 0xff) // behind all that begins so
	}
	var rows []store.Row
	all, c := v.tx.Bucket(bucket(l.Table, "")), v.tx.Bucket(bucket(l.Table, l.Index)).Cursor()
	for at, value := c.Seek(from); at != nil && bytes.HasPrefix(at, prefix) && len(rows) < l.Limit; at, value = c.Next() {
		if l.Index != "" {
			value = all.Get(value)
		}
		rows = append(rows, decode(value))
	}
	return rows, nil
}

// session is one decision. It holds the right to write, so what it has read cannot change.
type session struct{ *view }

// Read implements store.Session.
func (s session) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	return s.view.Read(context.WithoutCancel(ctx), keys...)
}

// Write implements store.Session. The transaction may be the program's and go on after a refusal,
// so everything that can be refused comes before the first change.
func (s session) Write(_ context.Context, writes []store.Write) error {
	rows := make([]store.Row, len(writes))
	for i, w := range writes {
		var err error
		if rows[i], err = w.Apply(s.get(w.Key)); err != nil {
			return err
		}
		for _, p := range places(w.Key.Table, w.Row) {
			if len(p.at) > bbolt.MaxKeySize {
				return store.Invalid("a key of " + w.Key.Table.Name + " is too long")
			}
		}
	}
	for i, w := range writes {
		if err := s.replace(w.Key, rows[i]); err != nil {
			return store.Unavailable(err)
		}
	}
	return nil
}

// Abort implements store.Session: a decision that fails has written nothing.
func (session) Abort(context.Context) {}

func (s session) replace(k store.Key, row store.Row) error {
	s.changed = true
	for _, p := range places(k.Table, s.get(k)) {
		if err := s.tx.Bucket(p.bucket).Delete(p.at); err != nil {
			return err
		}
	}
	for _, p := range places(k.Table, row) {
		if err := s.tx.Bucket(p.bucket).Put(p.at, p.value); err != nil {
			return err
		}
	}
	return nil
}
