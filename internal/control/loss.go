package control

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/restore"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
)

// One execution of a NothingLost or Moved action ends at the first of these limits.
const (
	releaseScan = 2000 // unfinished operations examined
	releaseTime = runTimeout / 6
)

// noticeMove prepares a Moved action, in which an operator states that the database was loaded from
// a dump with every commit. It makes sure that this reload is recorded first. No replica may have
// seen it yet, and an action covers only what was noticed before it.
func (s *Service) noticeMove(ctx context.Context) error {
	ctx, cancel := s.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()

	// If the database accepts writes already, RecordRestore would look like a second reload.
	err := s.Manifest.Probe(ctx)
	if retrytype.CodeOf(err) == retrytype.CodeMisconfigured {
		err = core.RecordRestore(ctx, s.DB)
	}
	if err != nil {
		return err
	}

	_, err = s.Scheduler.Restore.ReadLoss(ctx) // reading records a reload that is new
	return err
}

// releaseHeld rules out the latest loss of commits, and releases the operations that it holds. It
// continues from a.cursor, which is empty afterwards if the scan is complete.
func (s *Service) releaseHeld(ctx context.Context, a *Action) error {
	loss, err := s.Scheduler.Restore.RuleOutLoss(ctx, a.CreatedAt, a.Kind == Moved)
	if err != nil {
		return err
	}

	var position scheduler.Cursor
	if a.cursor != "" {
		if err := json.Unmarshal([]byte(a.cursor), &position); err != nil {
			return err
		}
	}

	began := s.Clock.Now()
	examined, complete := 0, true
	var failure error
	err = engine.EachUnresolved(ctx, s.DB, s.Name, "", position, func(rec *engine.Record, at scheduler.Cursor) bool {
		failure = s.releaseOne(ctx, a, rec, loss)
		if failure != nil {
			return false
		}
		position = at
		examined++
		complete = examined < releaseScan && s.Clock.Now().Sub(began) < releaseTime
		return complete
	})

	position.Due = position.Due.UTC()
	cursor, _ := json.Marshal(position) // its time is before the year 10000
	a.cursor = string(cursor)
	if err != nil {
		return err
	}
	if failure != nil {
		return failure
	}

	if complete {
		a.cursor = ""
	}
	if a.kept > 0 {
		a.Detail = fmt.Sprintf("%d operations stay held, until their SearchLag has passed or because of an earlier loss", a.kept)
	}
	return nil
}

// releaseOne lets rec continue if a possible loss of commits has affected it, and the action a has
// ruled that loss out. It counts in a.kept the records that stay held.
func (s *Service) releaseOne(ctx context.Context, a *Action, rec *engine.Record, loss restore.Loss) error {
	if !rec.MarkedByLoss() {
		return nil
	}
	ruledOut := loss.RuledOut(rec.CreatedAt)
	released := ruledOut && rec.SearchLag == 0
	if rec.Held && !released {
		a.kept++
	}
	if !ruledOut {
		return nil
	}

	note := engine.NewAction(a.Actor, "stated that nothing was lost: "+a.Reason, s.Clock.Now())
	note.Name = a.ID // the same in every run
	if err := engine.ReleaseHeld(ctx, s.DB, s.Name, rec.ID, loss, note); err != nil {
		return err
	}
	s.Scheduler.Signal("operation", rec.Name).Notify()
	return nil
}
