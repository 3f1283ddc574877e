package bboltstore

import (
	"bytes"
	"context"

	"go.etcd.io/bbolt"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// view implements store.DB inside one bbolt transaction.
type view struct {
	file    *file
	tx      *bbolt.Tx
	changed bool
}

func (v *view) checkOpen(ctx context.Context) error {
	switch {
	case ctx.Err() != nil:
		return store.Unavailable(context.Cause(ctx))
	case v.tx.DB() == nil:
		return store.Invalid("bbolt: transaction has already ended")
	}
	return nil
}

// ID implements [store.DB]: it returns the database's random identifier, which is stored in the
// bbolt file.
func (v *view) ID() retrytype.InstallationID { return v.file.ID() }

// Update implements [store.DB]: it applies op within the open transaction, without committing.
func (v *view) Update(ctx context.Context, op store.Op) error {
	if err := v.checkOpen(ctx); err != nil {
		return err
	}
	return store.Run(ctx, &v.file.Instance, op, func(context.Context) (store.Session, error) { return session{v}, nil })
}

// Read implements [store.DB]: it fetches rows by primary key, with nil for each missing row.
func (v *view) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if err := v.checkOpen(ctx); err != nil {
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

// List implements [store.DB]: it scans the bucket of the table or index in key order.
func (v *view) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if err := v.checkOpen(ctx); err != nil {
		return nil, err
	}
	prefix := encode(l.Prefix)
	from := prefix
	if l.After != nil {
		from = append(encode(l.After), 0xff) // Skips every key that starts with the cursor.
	}
	var rows []store.Row
	all, c := v.tx.Bucket(bucket(l.Table, "")), v.tx.Bucket(bucket(l.Table, l.Index)).Cursor()
	for key, value := c.Seek(from); key != nil && bytes.HasPrefix(key, prefix) && len(rows) < l.Limit; key, value = c.Next() {
		if l.Index != "" {
			value = all.Get(value)
		}
		rows = append(rows, decode(value))
	}
	return rows, nil
}

// session implements store.Session for one atomic read-modify-write of rows. Its transaction holds
// bbolt's write lock, so the rows that it reads cannot change before it writes.
type session struct{ *view }

// Read implements store.Session: it fetches rows by primary key within the update's transaction.
func (s session) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	return s.view.Read(context.WithoutCancel(ctx), keys...)
}

// Write implements store.Session. bbolt has no savepoints and the application's transaction may
// continue after an error, so all writes are validated before any is applied.
func (s session) Write(_ context.Context, writes []store.Write) error {
	rows := make([]store.Row, len(writes))
	for i, w := range writes {
		var err error
		if rows[i], err = w.Apply(s.get(w.Key)); err != nil {
			return err
		}
		for _, p := range entriesOf(w.Key.Table, w.Row) {
			if len(p.key) > bbolt.MaxKeySize {
				return store.Invalid("bbolt: key in table " + w.Key.Table.Name + " is too long")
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

// Abort implements store.Session. It does nothing, because a session changes no data until Write.
func (session) Abort(context.Context) {}

func (s session) replace(k store.Key, row store.Row) error {
	s.changed = true
	for _, p := range entriesOf(k.Table, s.get(k)) {
		if err := s.tx.Bucket(p.bucket).Delete(p.key); err != nil {
			return err
		}
	}
	for _, p := range entriesOf(k.Table, row) {
		if err := s.tx.Bucket(p.bucket).Put(p.key, p.value); err != nil {
			return err
		}
	}
	return nil
}
