package engine

// This file holds what a saga writes besides its steps: the request to cancel it, and its status.

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// RequestCancel sets Record.CancelRequested and adds request to the audit trail, unless the record has
// ended. It returns the record, or nil if there is none.
func (r *Records) RequestCancel(ctx context.Context, id retrytype.ID, request *Evidence) (*Record, error) {
	return update(ctx, r, opOn("saga.cancel", id, request.At), id, nil, func(c *change) (*Record, error) {
		if c.row == nil || c.row.record.State.Final() || c.row.record.CancelRequested {
			return c.row.out(), nil
		}
		if c.row.inOtherRegion(r.Service) {
			return nil, errOtherRegion
		}

		rec := &c.row.record
		rec.CancelRequested = true
		if rec.State == Scheduled {
			rec.Release(c.now, rec.dueBy(c.now), nil)
		}
		c.hooked = rec
		c.note(request)
		c.put()
		return c.row.out(), nil
	})
}

// SagaProgress is what the end of a step or an undo means for its saga.
type SagaProgress struct {
	Undoing bool   // a step has failed
	Last    bool   // nothing follows
	Undone  string // the undo that has succeeded, if any
	Owed    string // the undo that is now owed, if any
}

// AdvanceSaga records progress in the root of a saga. It returns the saga's status if that has changed
// to a final one, and otherwise "".
//
// An undo that is called again can end concurrently with a later one. The status therefore comes from
// this one row, rather than from the records of the undos.
func (r *Records) AdvanceSaga(ctx context.Context, root retrytype.ID, p SagaProgress, now time.Time) (string, error) {
	return update(ctx, r, opOn("saga.advance", root, now), root, nil, func(c *change) (string, error) {
		if c.row == nil || c.row.record.SagaStatus == "" {
			// The root has expired. That happens if an undo stayed owed for longer than the retention.
			return "", nil
		}

		rec := &c.row.record
		before := rec.SagaStatus
		rec.advanceSaga(p)
		ends := !rec.SagaIsOpen() && rec.SagaStatus != before
		if ends {
			rec.UpdatedAt = micro(now)
			c.schedulePruning(0)
		}

		// The root follows its steps if their caller has moved to another Region.
		rec.Service = r.Service
		c.put()

		if !ends {
			return "", nil
		}
		return rec.SagaStatus, nil
	})
}

// advanceSaga applies the end of a step or an undo to the saga's root record rec. It updates the
// list of undos that have failed and are still needed (owed), and derives the saga's status.
func (rec *Record) advanceSaga(p SagaProgress) {
	owed := slices.DeleteFunc(strings.Fields(rec.owedUndos), func(undo string) bool {
		return undo == p.Undone || undo == p.Owed
	})
	if p.Owed != "" {
		owed = append(owed, p.Owed)
	}
	rec.owedUndos = strings.Join(owed, " ")

	switch {
	case !p.Undoing:
		rec.SagaStatus = step.Completed
	case rec.SagaIsOpen() && !p.Last:
		rec.SagaStatus = step.Undoing
	case len(owed) > 0:
		rec.SagaStatus = step.UndoFailed
	default:
		rec.SagaStatus = step.Undone
	}
}

// OpenSaga makes rec the root of a saga that has just begun.
func (rec *Record) OpenSaga() { rec.SagaStatus, rec.owedUndos = step.Running, "" }

// SagaIsOpen reports whether rec is the root of a saga that has not ended.
func (rec *Record) SagaIsOpen() bool {
	return rec.SagaStatus == step.Running || rec.SagaStatus == step.Undoing
}

// listedAsSaga reports whether rec is the root record of a saga, and has itself reached a final state.
// The saga's steps may still be running. The scheduler's index then lists rec by the saga's status,
// under the name [sagasOf].
func (rec *Record) listedAsSaga() bool { return rec.SagaStatus != "" && rec.State.Final() }

// sagasOf is like [failedOf] for a service's sagas.
func sagasOf(service string) string { return service + " sagas" }

// newestFirst maps t to a due time in the distant future, such that a later t gives an earlier result.
// The scheduler's index can only be read forward, so this makes it list the newest sagas first.
func newestFirst(t time.Time) time.Time { return scheduler.Never.Add(-t.Sub(time.Unix(0, 0))) }

// EachSaga calls f for the root of each of the service's sagas with one of the statuses, newest first,
// until f returns false. The roots may lack their inputs.
func EachSaga(
	ctx context.Context, db store.DB, service string, statuses []string, after scheduler.Cursor,
	f func(*Record, scheduler.Cursor) bool,
) error {
	type entry struct {
		root *Record
		at   scheduler.Cursor
	}

	// The index has a separate range for each status, so merge a page of each.
	for {
		var merged []entry
		for _, status := range statuses {
			full := len(merged) + ScanPage
			add := func(root *Record, at scheduler.Cursor) bool {
				merged = append(merged, entry{root: root, at: at})
				return len(merged) < full
			}
			if err := EachUnresolved(ctx, WithoutInputs(db), sagasOf(service), status, after, add); err != nil {
				return err
			}
		}
		slices.SortFunc(merged, func(a, b entry) int {
			return cmp.Or(a.at.Due.Compare(b.at.Due), cmp.Compare(a.root.ID, b.root.ID))
		})

		// Beyond one page, a range may have newer sagas that were not read.
		for _, next := range merged[:min(len(merged), ScanPage)] {
			if !f(next.root, next.at) {
				return nil
			}
			after = next.at
		}
		if len(merged) < ScanPage {
			return nil
		}
	}
}
