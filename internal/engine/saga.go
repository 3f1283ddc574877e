package engine

// This file holds what a saga writes besides its steps: the request to cancel it, and its status.

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// RequestCancel sets Guard.CancelRequested and adds request to the audit trail, unless the record has
// ended. It returns the record, or nil if there is none.
func (r Records) RequestCancel(ctx context.Context, id retrytype.ID, request *Evidence) (*Guard, error) {
	return update(ctx, r, opOn("saga.cancel", id, request.At), id, nil, func(c *change) (*Guard, error) {
		if c.row == nil || c.row.guard.State.Final() || c.row.guard.CancelRequested {
			return c.row.out(), nil
		}
		if c.row.inOtherRegion(r.Service) {
			return nil, errOtherRegion
		}

		g := &c.row.guard
		g.CancelRequested = true
		if g.State == Scheduled {
			g.Release(c.now, g.dueBy(c.now), nil)
		}
		c.hooked = g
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
func (r Records) AdvanceSaga(ctx context.Context, root retrytype.ID, p SagaProgress, now time.Time) (string, error) {
	return update(ctx, r, opOn("saga.advance", root, now), root, nil, func(c *change) (string, error) {
		if c.row == nil || c.row.guard.SagaStatus == "" { // an undo was owed beyond the retention
			return "", nil
		}

		g := &c.row.guard
		before := g.SagaStatus
		g.advanceSaga(p)
		ends := !g.SagaIsOpen() && g.SagaStatus != before
		if ends {
			g.UpdatedAt = micro(now)
			c.schedulePruning(0)
		}

		// The root follows its steps if their caller has moved to another Region.
		g.Service = r.Service
		c.put()

		if !ends {
			return "", nil
		}
		return g.SagaStatus, nil
	})
}

func (g *Guard) advanceSaga(p SagaProgress) {
	owed := slices.DeleteFunc(strings.Fields(g.owedUndos), func(undo string) bool {
		return undo == p.Undone || undo == p.Owed
	})
	if p.Owed != "" {
		owed = append(owed, p.Owed)
	}
	g.owedUndos = strings.Join(owed, " ")

	switch {
	case !p.Undoing:
		g.SagaStatus = step.Completed
	case g.SagaIsOpen() && !p.Last:
		g.SagaStatus = step.Compensating
	case len(owed) > 0:
		g.SagaStatus = step.UndoFailed
	default:
		g.SagaStatus = step.Compensated
	}
}

// OpenSaga makes g the root of a saga that has just begun.
func (g *Guard) OpenSaga() { g.SagaStatus, g.owedUndos = step.Running, "" }

// SagaIsOpen reports whether g is the root of a saga that has not ended.
func (g *Guard) SagaIsOpen() bool {
	return g.SagaStatus == step.Running || g.SagaStatus == step.Compensating
}

// listedAsSaga reports whether g is a root that has had its own attempt. The scheduler's index then
// lists it by its status, under the name [sagasOf].
func (g *Guard) listedAsSaga() bool { return g.SagaStatus != "" && g.State.Final() }

// sagasOf is like [failedOf] for a service's sagas.
func sagasOf(service string) string { return service + " sagas" }

// newestFirst returns a due time that never comes, and that sorts before those of earlier times. The
// index can only be read forward.
func newestFirst(t time.Time) time.Time { return scheduler.Never.Add(-t.Sub(time.Unix(0, 0))) }

// EachSaga calls f for the root of each of the service's sagas with a status, newest first, until f
// returns false.
func EachSaga(
	ctx context.Context, db store.DB, service, status string, after scheduler.Cursor, f func(*Guard, scheduler.Cursor) bool,
) error {
	return EachUnresolved(ctx, db, sagasOf(service), status, after, f)
}
