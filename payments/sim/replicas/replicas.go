// Package replicas models an asynchronously replicated database with one replica per Region, such
// as an Amazon DynamoDB global table in its default mode or, with a single writer, a PostgreSQL
// standby.
//
// It provides only the documented guarantees. Each replica checks conditions against its local data.
// Transactions reach the other replicas after a fixed lag. Concurrent writes to a row, including a
// row of sums, are resolved silently by last writer wins.
//
// Source: docs.aws.amazon.com/amazondynamodb, "Global tables: how it works" (multi-Region eventual
// consistency); postgresql.org/docs, "Log-Shipping Standby Servers" (asynchronous by default).
//
// The Go API of the payment service has no stability promise, and may change in any release.
package replicas

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// Database is a set of replicas. Create one with [New]. It is not safe for concurrent use.
type Database struct {
	lag      time.Duration
	now      func() time.Duration
	replicas []*Replica
	writes   int // number of commits so far, in all replicas
}

// New returns an empty database with n replicas and the given replication lag. now returns the
// virtual time. id returns the random source of a replica's installation ID; each source must
// produce the same values, so that the replicas share one ID.
func New(n int, lag time.Duration, now func() time.Duration, id func() rand.Source) *Database {
	d := &Database{lag: lag, now: now}
	for i := range n {
		d.replicas = append(d.replicas, &Replica{
			Store:  memory.NewFrom(id()),
			of:     d,
			region: i,
			newest: map[store.Key]int{},
		})
	}
	return d
}

// Replica returns the replica in a Region, numbered from 0.
func (d *Database) Replica(region int) *Replica { return d.replicas[region] }

// Replica is one Region's view of the database. It implements store.DB.
type Replica struct {
	*memory.Store
	of     *Database
	region int
	failed bool
	// newest holds the commit number of the latest write applied to each row, so that an older
	// replicated write does not overwrite it.
	newest map[store.Key]int
	// pending holds the other replicas' unapplied transactions, oldest first.
	pending []change
}

// change holds the rows written by one transaction. A nil row is a deletion.
type change struct {
	n      int // the commit's number, from 1; the higher one is the last writer
	at     time.Duration
	region int
	keys   []store.Key
	rows   []store.Row
}

var errFailed = errors.New("replicas: this replica is unavailable because its region is down")

// Sync applies all pending transactions to every replica without waiting for the replication lag.
func (d *Database) Sync(ctx context.Context) error {
	for _, c := range d.replicas {
		if err := c.applyUntil(ctx, d.now()); err != nil {
			return err
		}
	}
	return nil
}

// catchUp applies the other replicas' transactions that are at least as old as the replication lag.
func (c *Replica) catchUp(ctx context.Context) error { return c.applyUntil(ctx, c.of.now()-c.of.lag) }

// applyUntil applies the other replicas' transactions that committed up to the given time.
func (c *Replica) applyUntil(ctx context.Context, by time.Duration) error {
	if c.failed {
		return store.Unavailable(errFailed)
	}
	for len(c.pending) > 0 && c.pending[0].at <= by {
		next := c.pending[0]
		c.pending = c.pending[1:]
		var writes []store.Write
		for i, k := range next.keys {
			if c.newest[k] < next.n {
				c.newest[k] = next.n
				writes = append(writes, store.Write{Key: k, Row: next.rows[i]})
			}
		}
		if err := c.Store.Session().Write(ctx, writes); err != nil {
			return err
		}
	}
	return nil
}

// Update implements store.DB: it commits op on this replica and queues its writes for the others.
func (c *Replica) Update(ctx context.Context, op store.Op) error {
	if err := c.catchUp(ctx); err != nil {
		return err
	}
	return store.Run(ctx, &c.Instance, op, func(context.Context) (store.Session, error) {
		return session{c.Session(), c}, nil
	})
}

// Read implements store.DB: it reads this replica's rows, which may lack recent writes from other
// Regions.
func (c *Replica) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if err := c.catchUp(ctx); err != nil {
		return nil, err
	}
	return c.Store.Read(ctx, keys...)
}

// List implements store.DB: it lists this replica's rows, which may lack recent writes from other
// Regions.
func (c *Replica) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if err := c.catchUp(ctx); err != nil {
		return nil, err
	}
	return c.Store.List(ctx, l)
}

// Fail takes the replica down permanently. Its unreplicated transactions are lost.
func (c *Replica) Fail() {
	for _, other := range c.of.replicas {
		other.pending = slices.DeleteFunc(other.pending, func(ch change) bool {
			return ch.region == c.region && ch.at+c.of.lag > c.of.now()
		})
	}
	c.failed = true
}

// session is a store.Session that also queues each commit for replication to the other replicas.
type session struct {
	store.Session
	c *Replica
}

// Write commits writes on this replica, and queues the resulting rows for the other live replicas.
func (s session) Write(ctx context.Context, writes []store.Write) error {
	if err := s.Session.Write(ctx, writes); err != nil {
		return err
	}
	c := s.c
	c.of.writes++
	ch := change{n: c.of.writes, at: c.of.now(), region: c.region}
	for _, w := range writes {
		ch.keys = append(ch.keys, w.Key)
		c.newest[w.Key] = ch.n
	}
	var err error

	// Read the rows back, because a write may be an increment of a sum. The other replicas receive the
	// resulting value, not the increment.
	ch.rows, err = s.Read(ctx, ch.keys)
	for _, other := range c.of.replicas {
		if other != c && !other.failed {
			other.pending = append(other.pending, ch)
		}
	}
	return err
}
