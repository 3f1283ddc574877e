// Package window recognises requests that mean the same although each has a key of its own: the same
// buyer pays the same order twice, or a producer makes a new event id for the same content. It also counts:
// at most 3 codes an hour to one person.
//
//	codes := window.Window{DB: db}
//	if others := codes.Enter(ctx, window.Entry{Key: "codes to u1", Request: "code_7", Limit: 3, Length: time.Hour}); others != nil {
//		return tooMany
//	}
//
// It is a convenience and guards nothing: it forgets after a while, and when its database is away, full or
// slow, everybody passes, which is counted. What must not happen twice needs a key and a guard (package
// effect) besides.
//
// A request is counted when it enters, once, however often it comes. A crash afterwards leaves its place
// taken, and its repeat has it.
package window

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
)

// Window lets requests in. The zero value lets everybody in.
type Window struct {
	// DB keeps who is in; window/valkey is made for it, and any other database with Tables works.
	// Defaults to none.
	DB store.DB
	// Timeout bounds how long a request waits for DB before it passes. Defaults to 100 ms.
	Timeout time.Duration
	// Clock is the time. Defaults to clock.System().
	Clock clock.Clock
	// Observe is told one of the Observed… constants for every entry, and the error of
	// ObservedFailedOpen; it must not block. Defaults to nothing.
	Observe func(what string, err error)
}

// What a Window reports.
const (
	ObservedEntered    = "entered"     // the request has a place
	ObservedRejected   = "rejected"    // others have all places
	ObservedFailedOpen = "failed_open" // nobody could say, and it passed
)

// Entry asks for a place.
type Entry struct {
	// Key is what the requests have in common, such as the buyer and the order.
	Key string
	// Request names the request: the same for each repeat of it, another for any other.
	Request string
	// Limit is how many requests have a place at a time. Defaults to 1.
	Limit int
	// Length is how long a request keeps its place. Defaults to 10 min.
	Length time.Duration
}

// slot is one request's.
type slot struct {
	Request string    `json:"request"`
	Until   time.Time `json:"until"`
}

// windowRow are those of one key.
type windowRow struct {
	key   string
	in    []byte // []place as JSON
	until time.Time
}

var windows = store.NewTable("windows", func(p *windowRow, c *store.Columns) {
	store.Text(c, "key", &p.key)
	c.Key()
	c.Changes()
	c.Bytes("requests", &p.in)
	c.Time("until", &p.until)
}, store.Index{Name: "until", By: []string{"until"}}).Expires(store.Expiry{Index: "until"})

// Tables are those of windows.
func Tables() []*store.Schema { return []*store.Schema{windows.Schema} }

// Enter gives the request a place, unless others have all of them: then it returns their names, the
// earliest first. A request that has a place keeps it, and is not counted again.
func (w Window) Enter(ctx context.Context, e Entry) (others []string) {
	err := w.change(ctx, "window.enter", e.Key, func(in []slot, now time.Time) []slot {
		others = nil
		if slices.ContainsFunc(in, func(p slot) bool { return p.Request == e.Request }) {
			return nil
		}
		if len(in) < max(e.Limit, 1) {
			return append(in, slot{e.Request, now.Add(cmp.Or(e.Length, 10*time.Minute))})
		}
		for _, p := range in {
			others = append(others, p.Request)
		}
		return nil
	})
	what := ObservedEntered
	switch {
	case err != nil:
		what, others = ObservedFailedOpen, nil
	case others != nil:
		what = ObservedRejected
	}
	if w.Observe != nil {
		w.Observe(what, err)
	}
	return others
}

// Leave gives a request's place back, because the request came to nothing. When DB cannot be asked
// the place is free at its end.
func (w Window) Leave(ctx context.Context, key, request string) {
	_ = w.change(ctx, "window.leave", key, func(in []slot, _ time.Time) []slot {
		return slices.DeleteFunc(in, func(p slot) bool { return p.Request == request })
	})
}

// change lets next say who is in from now on; nil leaves it. Places that are over are not shown to it.
func (w Window) change(ctx context.Context, name, key string, next func(in []slot, now time.Time) []slot) error {
	if w.DB == nil {
		return nil
	}
	w.Clock = cmp.Or(w.Clock, clock.System())
	now := w.Clock.Now()
	ctx, cancel := w.Clock.WithTimeout(ctx, cmp.Or(w.Timeout, 100*time.Millisecond))
	defer cancel()
	op := store.Op{Name: name, Now: now, Decide: func(tx *store.Tx) error {
		in := []slot{}
		if row := windows.GetFresh(tx, store.S(key)); row != nil {
			if err := json.Unmarshal(row.in, &in); err != nil {
				return err
			}
		}
		in = next(slices.DeleteFunc(in, func(p slot) bool { return clock.Expired(p.Until, now) }), now)
		if len(in) == 0 {
			if in != nil {
				windows.Delete(tx, store.S(key))
			}
			return nil
		}
		text, err := json.Marshal(in)
		row := windowRow{key: key, in: text}
		for _, p := range in {
			if p.Until.After(row.until) {
				row.until = p.Until
			}
		}
		windows.Put(tx, &row)
		return err
	}}
	for {
		err := w.DB.Update(ctx, op)
		if retryproof.CodeOf(err) != retryproof.CodeConflict || ctx.Err() != nil {
			return err
		}
	}
}
