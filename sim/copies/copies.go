// Package copies is a model of a database that has a copy in each Region, as a global table of
// Amazon DynamoDB has in its default mode, and, when one Region alone writes, a PostgreSQL standby.
//
// It promises what they document, and no more. A copy judges conditions by what it has itself. What
// it has written comes to the other copies after a lag, a transaction at a time. Of two writes of one
// item the later one stays everywhere; the other is lost, and nobody is told. A sum is an item, too.
//
// Source: docs.aws.amazon.com/amazondynamodb, "Global tables: how it works" (multi-Region eventual
// consistency); postgresql.org/docs, "Log-Shipping Standby Servers" (asynchronous by default).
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

// Database is all copies. Use [New]. It is not safe for concurrent use.
type Database struct {
	lag    time.Duration
	now    func() time.Duration
	copies []*Copy
	writes int // so far
}

// New returns an empty database with n copies, which are one ledger: id gives them the same id. now
// is the time.
func New(n int, lag time.Duration, now func() time.Duration, id func() entropy.Source) *Database {
	d := &Database{lag: lag, now: now}
	for i := range n {
		d.copies = append(d.copies, &Copy{Store: memory.NewFrom(id()), of: d, region: i, newest: map[store.Key]stamp{}})
	}
	return d
}

// Copy is the copy of a Region, counted from 0.
func (d *Database) Copy(region int) *Copy { return d.copies[region] }

// Copy is one Region's: a store.DB.
type Copy struct {
	*memory.Store
	of     *Database
	region int
	failed bool
	// newest says which write of an item the copy has.
	newest map[store.Key]stamp
	// coming is what the other copies have written, in the order in which it arrives.
	coming []change
}

// stamp is when an item was written; n orders what was written at one moment.
type stamp struct {
	at time.Duration
	n  int
}

func (s stamp) before(o stamp) bool { return s.at < o.at || s.at == o.at && s.n < o.n }

// change is what one transaction has made of its items; a nil row is none.
type change struct {
	stamp
	region int
	keys   []store.Key
	rows   []store.Row
}

var errFailed = errors.New("copies: the Region has failed")

// Sync lets everything arrive that was written so far.
func (d *Database) Sync(ctx context.Context) error {
	for _, c := range d.copies {
		if err := c.take(ctx, d.now()); err != nil {
			return err
		}
	}
	return nil
}

// arrive takes in what has come by now.
func (c *Copy) arrive(ctx context.Context) error { return c.take(ctx, c.of.now()-c.of.lag) }

// take takes in what others had written by then.
func (c *Copy) take(ctx context.Context, by time.Duration) error {
	if c.failed {
		return store.Unavailable(errFailed)
	}
	for len(c.coming) > 0 && c.coming[0].at <= by {
		next := c.coming[0]
		c.coming = c.coming[1:]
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

// Update is store.DB's.
func (c *Copy) Update(ctx context.Context, op store.Op) error {
	if err := c.arrive(ctx); err != nil {
		return err
	}
	return store.Run(ctx, &c.Instance, op, func(context.Context) (store.Session, error) { return session{c.Session(), c}, nil })
}

// Read is store.DB's.
func (c *Copy) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if err := c.arrive(ctx); err != nil {
		return nil, err
	}
	return c.Store.Read(ctx, keys...)
}

// List is store.DB's.
func (c *Copy) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if err := c.arrive(ctx); err != nil {
		return nil, err
	}
	return c.Store.List(ctx, l)
}

// Fail ends the copy: what it has written and nobody has received by now is lost.
func (c *Copy) Fail() {
	for _, other := range c.of.copies {
		other.coming = slices.DeleteFunc(other.coming, func(ch change) bool { return ch.region == c.region && ch.at+c.of.lag > c.of.now() })
	}
	c.failed = true
}

// session tells the other copies what it writes.
type session struct {
	store.Session
	c *Copy
}

func (s session) Write(ctx context.Context, writes []store.Write) error {
	if err := s.Session.Write(ctx, writes); err != nil {
		return err
	}
	c := s.c
	c.of.writes++
	ch := change{stamp: stamp{c.of.now(), c.of.writes}, region: c.region}
	for _, w := range writes {
		ch.keys = append(ch.keys, w.Key)
		c.newest[w.Key] = ch.stamp
	}
	var err error
	ch.rows, err = s.Read(ctx, ch.keys) // a sum is sent as it is now
	for _, other := range c.of.copies {
		if other != c && !other.failed {
			other.coming = append(other.coming, ch)
		}
	}
	return err
}
