package sqlite

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/store"
)

// Journal is a durable append-only log in a separate SQLite file. It is safe for concurrent use.
// After a crash during Append, the record is either complete or absent.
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

// OpenJournal opens or creates a journal. See [Config.Path] for the format of path.
func OpenJournal(ctx context.Context, path string) (*Journal, error) {
	s, err := Open(ctx, Config{Path: path, Migrate: true, Tables: []*store.Schema{entries.Schema}})
	if err != nil {
		return nil, err
	}

	last := int64(0)
	err = entries.Each(ctx, s, store.List{}, func(e *entry) bool {
		last = e.seq
		return true
	})
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}

	s.db.Start(time.UnixMicro(last)) // Continue the sequence even if the clock has gone back.
	return &Journal{s}, nil
}

// Append writes a record and returns once it is on disk. Concurrent calls share a commit.
func (j *Journal) Append(ctx context.Context, record []byte) error {
	return j.s.Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
		entries.Insert(tx, &entry{seq: tx.Stamp(), record: append([]byte{}, record...)})
		return nil
	}})
}

// Replay calls f with each record in append order. It stops at the first error and returns it.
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
