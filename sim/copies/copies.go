// Package copies models a database with one asynchronous replica per Region: an Amazon
// DynamoDB global table in its default mode or, with a single writer, a PostgreSQL standby.
//
// The model gives only the documented guarantees. Each replica evaluates write conditions
// against its local data. Transactions reach the other replicas after a fixed lag. Conflicts
// are resolved per row by last writer wins, and the losing write is silently discarded, even
// if it incremented a counter.
//
// Sources: docs.aws.amazon.com/amazondynamodb, "Global tables: how it works" (multi-Region
// eventual consistency); postgresql.org/docs, "Log-Shipping Standby Servers".
package copies

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// Database is a set of replicas. Create one with [New]. It is not safe for concurrent use.
type Database struct {
	lag    time.Duration
	now    func() time.Duration
	copies []*Copy
	writes int // committed transactions
}

// New returns an empty database with n replicas. now reports the virtual time. id must
// return identical sources, so that all replicas have the same installation ID.
func New(n int, lag time.Duration, now func() time.Duration, id func() entropy.Source) *Database {
	d := &Database{lag: lag, now: now}
	for i := range n {
		d.copies = append(d.copies,
			&Copy{Store: memory.NewFrom(id()), db: d, region: i, newest: map[store.Key]stamp{}})
	}
	return d
}

// Copy returns the replica of a Region, numbered from 0.
func (d *Database) Copy(region int) *Copy { return d.copies[region] }

// Copy is one Region's replica. It implements [store.DB].
type Copy struct {
	*memory.Store
	db     *Database
	region int
	failed bool
	// newest holds the timestamp of the last write applied to each row.
	newest map[store.Key]stamp
	// pending holds transactions from other replicas, in order of arrival.
	pending []change
}

// stamp is a write timestamp. n orders simultaneous writes.
type stamp struct {
	at time.Duration
	n  int
}

func (s stamp) before(o stamp) bool { return s.at < o.at || s.at == o.at && s.n < o.n }

// change holds the rows written by one transaction. A nil row is a deletion.
type change struct {
	stamp
	region int
	keys   []store.Key
	rows   []store.Row
}

var errFailed = errors.New("copies: the Region has failed")

// Sync replicates all committed writes immediately, ignoring the lag.
func (d *Database) Sync(ctx context.Context) error {
	for _, c := range d.copies {
		if err := c.applyUntil(ctx, d.now()); err != nil {
			return err
		}
	}
	return nil
}

// catchUp applies the pending transactions whose lag has elapsed.
func (c *Copy) catchUp(ctx context.Context) error { return c.applyUntil(ctx, c.db.now()-c.db.lag) }

// applyUntil applies the pending transactions committed at or before the given time.
func (c *Copy) applyUntil(ctx context.Context, by time.Duration) error {
	if c.failed {
		return store.Unavailable(errFailed)
	}
	for len(c.pending) > 0 && c.pending[0].at <= by {
		next := c.pending[0]
		c.pending = c.pending[1:]
		var writes []store.Write
		for i, k := range next.keys {
			if newest, written := c.newest[k]; !written || newest.before(next.stamp) {
				c.newest[k] = next.stamp
				writes = append(writes, store.Write{Key: k, Row: next.rows[i]})
			}
		}
		if err := c.Store.Session().Write(ctx, writes); err != nil {
			return err
		}
	}

	return nil
}

// Update implements [store.DB].
func (c *Copy) Update(ctx context.Context, op store.Op) error {
	if err := c.catchUp(ctx); err != nil {
		return err
	}
	return store.Run(ctx, &c.Instance, op, func(context.Context) (store.Session, error) {
		return session{c.Session(), c}, nil
	})
}

// Read implements [store.DB].
func (c *Copy) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if err := c.catchUp(ctx); err != nil {
		return nil, err
	}
	return c.Store.Read(ctx, keys...)
}

// List implements [store.DB].
func (c *Copy) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if err := c.catchUp(ctx); err != nil {
		return nil, err
	}
	return c.Store.List(ctx, l)
}

// Fail takes the replica down permanently. Writes that it has not yet replicated are lost.
func (c *Copy) Fail() {
	for _, other := range c.db.copies {
		other.pending = slices.DeleteFunc(other.pending, func(ch change) bool {
			return ch.region == c.region && ch.at+c.db.lag > c.db.now()
		})
	}
	c.failed = true
}

// session queues its writes for replication.
type session struct {
	store.Session
	c *Copy
}

func (s session) Write(ctx context.Context, writes []store.Write) error {
	if err := s.Session.Write(ctx, writes); err != nil {
		return err
	}
	c := s.c
	c.db.writes++
	ch := change{stamp: stamp{c.db.now(), c.db.writes}, region: c.region}
	for _, w := range writes {
		ch.keys = append(ch.keys, w.Key)
		c.newest[w.Key] = ch.stamp
	}

	var err error
	ch.rows, err = s.Read(ctx, ch.keys) // counters replicate as values, not increments
	for _, other := range c.db.copies {
		if other != c && !other.failed {
			other.pending = append(other.pending, ch)
		}
	}

	return err
}
