package sqlite

import (
	"cmp"
	"context"
	"time"

	"github.com/retryproof/retryproof/store"
)

// Journal is a durable append-only log in a file of its own. Records are given back
// in the order in which they were appended. Safe for concurrent use.
//
// A crash during Append leaves the record whole or absent.
type Journal struct{ s *Store }

type entry struct {
	seq    int64
	record []byte
}

var entries = store.NewTable("journal", func(e *entry, c *store.Columns) {
	store.Int(c, "seq", &e.seq)
	c.Key()
	c.Bytes("record", &e.record)
})

// OpenJournal opens or creates the journal at path, as in [Config.Path].
func OpenJournal(ctx context.Context, path string) (*Journal, error) {
	s, err := Open(ctx, Config{Path: path, Migrate: true, Tables: []*store.Schema{entries.Schema}})
	if err != nil {
		return nil, err
	}
	last := int64(0)
	err = entries.Each(ctx, s, store.List{}, func(e *entry) bool { last = e.seq; return true })
	s.db.Start(time.UnixMicro(last)) // whatever the clock says since
	return &Journal{s}, err
}

// Append returns nil when the record is on the disk. Concurrent appends share a
// commit.
func (j *Journal) Append(ctx context.Context, record []byte) error {
	return j.s.Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
		entries.Insert(tx, &entry{tx.Stamp(), append([]byte{}, record...)})
		return nil
	}})
}

// Replay calls f with every record, and stops at the first error, which it returns as it is.
func (j *Journal) Replay(ctx context.Context, f func(record []byte) error) error {
	var stop error
	err := entries.Each(ctx, j.s, store.List{}, func(e *entry) bool {
		stop = f(e.record)
		return stop == nil
	})
	return cmp.Or(err, stop)
}

// Close waits for the running commit and closes the file.
func (j *Journal) Close() error { return j.s.Close() }
