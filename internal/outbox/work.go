package outbox

import (
	"context"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
)

// Work implements scheduler.Source for an outbox, or for one subscription of a [Queue].
type Work struct {
	*scheduler.PauseSwitch
	table *store.Table[Row]
	owner string
	wake  *worker.Signal
}

// Work returns the unsent events. wake wakes the relay.
func (r Records) Work(pause *scheduler.PauseSwitch, wake *worker.Signal) Work {
	return Work{pause, events, r.owner, wake}
}

// Work returns the messages of a subscription.
func (q *Queue) Work(pause *scheduler.PauseSwitch, name string) Work {
	return Work{pause, queued, name, q.Signal(name)}
}

// position returns the row's ID in a [Work].
func (r *Row) position() string {
	return fmt.Sprintf("%s/%s/%d", url.PathEscape(r.ID), url.PathEscape(r.Group), r.Seq)
}

// parsePosition is the inverse of [Row.position]. For a malformed ID it returns a row that does not exist.
func parsePosition(owner, position string) *Row {
	row := &Row{Owner: owner}
	if parts := strings.Split(position, "/"); len(parts) == 3 {
		row.ID, _ = url.PathUnescape(parts[0])
		row.Group, _ = url.PathUnescape(parts[1])
		row.Seq, _ = strconv.ParseInt(parts[2], 10, 64)
		row.Slot = slotOf(row.Group)
	}
	return row
}

func (w Work) entry(row *Row) scheduler.Entry {
	i := &row.retries
	e := scheduler.Entry{
		ID:        row.position(),
		State:     scheduler.Waiting,
		Tenant:    row.Group,
		Input:     row.Body,
		Attempts:  i.Tries,
		History:   i.History(),
		NextAt:    i.NextAt,
		CanCancel: w.table == events,
	}
	switch now := w.Scheduler.Clock.Now(); {
	case w.table == queued && row.receipt != "" && i.NextAt.After(now):
		e.State = scheduler.Running
	case i.Tries > 0 || i.NextAt.After(now):
		e.State = scheduler.Retrying
	case i.NextAt.IsZero():
		// It has been due since it was stored. Either time may be earlier than that, and only At later.
		e.NextAt = row.publishedAt()
		if row.At.After(e.NextAt) && !row.At.After(now) {
			e.NextAt = row.At
		}
	}
	return e
}

// Each implements scheduler.Source.
func (w Work) Each(ctx context.Context, state scheduler.State, visit func(scheduler.Entry) bool) error {
	if state != scheduler.Waiting && state != scheduler.Retrying {
		return nil // a row is running only briefly, so the scan is not worth it
	}

	list := store.List{Prefix: []store.Value{store.S(w.owner)}, Limit: 100, MaxBlob: maxListedBlob}
	for range scheduler.MaxListed / list.Limit {
		rows, err := w.table.Rows(ctx, w.Scheduler.DB, list)
		for _, row := range rows {
			if e := w.entry(row); e.State == state && !visit(e) {
				return nil
			}
			list.After = row.key()
			if state == scheduler.Retrying {
				list.After = list.After[:groupPrefix] // only a group's first row is retried
			}
		}
		if len(rows) < list.Limit {
			return err
		}
	}
	return nil
}

// Find implements scheduler.Source.
func (w Work) Find(ctx context.Context, id string) (scheduler.Entry, error) {
	row, err := w.table.Find(ctx, w.Scheduler.DB, parsePosition(w.owner, id).key()...)
	if err != nil {
		return scheduler.Entry{}, err
	}
	if row == nil {
		return scheduler.Entry{}, scheduler.ErrNotFound
	}
	return w.entry(row), nil
}

// Retry implements scheduler.Source.
func (w Work) Retry(ctx context.Context, id string) error {
	return w.change(ctx, id, func(tx *store.Tx, row *Row, now time.Time) {
		row.retries.NextAt = now
		w.table.Put(tx, row)
	})
}

// Cancel implements scheduler.Source for an outbox: it dead-letters the event.
func (w Work) Cancel(ctx context.Context, id, actor, reason string) error {
	return w.change(ctx, id, func(tx *store.Tx, row *Row, now time.Time) {
		addDeadLetter(tx, *row, clip.Text("canceled by "+actor+": "+reason, clip.Reason), now)
		events.Delete(tx, row.key()...)
	})
}

// change applies f to the row with the given ID in one transaction, and then wakes the relay or
// consumer. It returns scheduler.ErrRunning if one of those holds the row, and
// scheduler.ErrNotFound if there is none.
func (w Work) change(ctx context.Context, id string, f func(*store.Tx, *Row, time.Time)) error {
	defer w.wake.Notify()

	at := parsePosition(w.owner, id)
	now := w.Scheduler.Clock.Now()
	db := w.Scheduler.DB

	// On a sharded database, leave db at the shard that has the row. If none has it but one is down,
	// return that error rather than "not found".
	var unread error
	for _, db = range core.Shards(db) { // order: one shard has the row, and with it the lease
		row, err := w.table.Find(ctx, db, at.key()...)
		if row != nil {
			unread = nil
			break
		}
		if err != nil {
			unread = err
		}
	}
	if unread != nil {
		return unread
	}

	return db.Update(ctx, store.Op{Name: "outbox.change", Now: now, Decide: func(tx *store.Tx) error {
		// A relay holds an event by leasing its slot. A receiver holds a queued message by its
		// receipt.
		if w.table == events {
			if leases.Get(tx, store.S(w.owner), store.N(at.Slot)).held(now) {
				return scheduler.ErrRunning
			}
			leases.Put(tx, &slotRow{service: w.owner, slot: at.Slot}) // conflicts with a concurrent claim
		}

		row := w.table.Get(tx, at.key()...)
		switch {
		case row == nil:
			return scheduler.ErrNotFound
		case row.receipt != "":
			return scheduler.ErrRunning
		}
		f(tx, row, now)
		return nil
	}})
}
