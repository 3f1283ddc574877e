// Package window detects likely duplicates that have different idempotency keys, such as a buyer
// paying one order twice or a producer resending content under a new event ID. It also works as a
// sliding-window rate limit, such as three codes per recipient per hour:
//
//	codes := window.Window{DB: db}
//	entry := window.Entry{Key: "codes to u1", Request: "code_7", Limit: 3, Length: time.Hour}
//	if others := codes.Enter(ctx, entry); others != nil {
//		return tooMany
//	}
//
// The check is best effort. Entries expire, and if the database is unavailable, full or slow, the
// window fails open and reports it. Work that must not happen twice also needs an idempotency key;
// see retryproof.Once.
//
// A request is counted once, however often it is retried. After a crash it still counts toward
// the limit, and its retry is admitted.
//
// Like the API for driver authors, this package may change in a minor release.
package window

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/timelimit"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Window admits a limited number of requests per key. The zero value admits every request.
type Window struct {
	// DB stores the requests admitted for each key. The store/valkey driver is a good fit, but any
	// database with [Tables] works if you run store.Prune on them. If nil, every request is admitted.
	DB store.DB
	// Timeout is how long to wait for DB before admitting the request unchecked. Defaults to
	// 100 ms.
	Timeout time.Duration
	// Clock is the time source. Defaults to clock.System().
	Clock clock.Clock
	// Observe receives one of the Observed constants for every call to Enter, and the error for
	// ObservedFailedOpen. It must not block. If it is nil, that error is logged with slog.Default.
	Observe func(what string, err error)
}

// Results of [Window.Enter], as reported to Window.Observe.
const (
	// ObservedEntered reports a request that was admitted and counts toward the limit.
	ObservedEntered = "entered"
	// ObservedRejected reports a request that was rejected because others have used up its key's
	// limit.
	ObservedRejected = "rejected"
	// ObservedFailedOpen reports a request that was admitted unchecked because the database failed.
	ObservedFailedOpen = "failed_open"
)

// Entry is a request to be admitted by [Window.Enter], with the limit that applies to it.
type Entry struct {
	// Key groups the requests that share a limit, for example by buyer and order.
	Key string
	// Request is the request's ID. It must differ between requests and be the same on every retry.
	Request string
	// Limit is how many requests with this Key are admitted at a time. Defaults to 1.
	Limit int
	// Length is how long an admitted request counts toward Limit. Defaults to 10 min.
	Length time.Duration
}

// slot records one admitted request and the time until which it counts toward its key's limit.
type slot struct {
	Request string    `json:"request"`
	Until   time.Time `json:"until"`
}

// windowRow is the stored list of requests admitted for one key.
type windowRow struct {
	key   string
	in    []byte // the admitted requests: a []slot encoded as JSON
	until time.Time
}

var windows = store.NewTable("windows", func(p *windowRow, c *store.Columns) {
	store.Text(c, "key", &p.key)
	c.Key()
	c.Changes()
	c.Bytes("requests", &p.in)
	c.Time("until", &p.until)
}, store.Index{Name: "until", By: []string{"until"}}).Expires(store.Expiry{Index: "until"})

// Tables returns the schemas of the tables that this package needs.
func Tables() []*store.Schema { return []*store.Schema{windows.Schema} }

// Enter admits the request and returns nil, unless e.Limit other requests are already admitted for
// e.Key. It then returns their IDs, oldest first. A retry of an admitted request is not counted
// again.
func (w Window) Enter(ctx context.Context, e Entry) (others []string) {
	// The callback gets the requests that are currently admitted. It returns the new list, or nil to
	// leave the list unchanged. It runs again after a conflict, so it first resets others.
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

	switch {
	case w.Observe != nil:
		w.Observe(what, err)
	case err != nil:
		// Some errors last, such as a wrong password, and the limit then never applies.
		slog.ErrorContext(ctx, "window: request admitted unchecked", "error", err)
	}
	return others
}

// Leave stops counting an admitted request toward its key's limit. Call it if the request had no
// effect. If the database fails, the request counts until it expires.
func (w Window) Leave(ctx context.Context, key, request string) {
	_ = w.change(ctx, "window.leave", key, func(in []slot, _ time.Time) []slot {
		return slices.DeleteFunc(in, func(p slot) bool { return p.Request == request })
	})
}

// change passes the unexpired requests admitted for key to next, and stores the list that next
// returns. A nil list means no change, and an empty one deletes the row. Conflicts are retried until
// Timeout.
func (w Window) change(
	ctx context.Context,
	name, key string,
	next func(in []slot, now time.Time) []slot,
) error {
	if w.DB == nil {
		return nil
	}
	if err := store.RequireTables(w.DB, "window.Tables()", Tables()); err != nil {
		return err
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

		in = next(slices.DeleteFunc(in, func(p slot) bool { return timelimit.Expired(p.Until, now) }), now)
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
		if retrytype.CodeOf(err) != retrytype.CodeConflict || ctx.Err() != nil {
			return err
		}
	}
}
