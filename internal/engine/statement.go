package engine

// This file weighs an operator's statement that no commits were lost against the evidence.
//
// The statement may be a mistake. So it decides only where no search can, and it is rejected or revoked
// once a provider turns out to have a call that the database lacks.

import (
	"cmp"
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// LossFor returns the losses of commits that rec has to allow for. It performs no I/O.
func (e *Engine) LossFor(rec *Record) restore.Loss { return e.heeded(e.provider.Loss(), rec) }

// heeded returns the loss of commits that rec has to allow for. That is normally loss itself. But work
// with a declared search lag ignores an operator's statement that nothing was lost, because its lookups
// can show whether a call was made.
func (e *Engine) heeded(loss restore.Loss, rec *Record) restore.Loss {
	// The release that makes the first call sets the rules. But a lost call keeps the stored rules, and
	// if those have no lag, no lookup could release the record; see [Engine.adoptRules].
	lag := rec.SearchLag
	if rec.State == Scheduled && (lag > 0 || !rec.hasRules()) {
		lag = e.config.SearchLag
	}

	if lag > 0 {
		return loss.WithoutStatements()
	}
	return loss
}

// lostBefore returns the time before which a due record may lack its first call. db may be a transaction.
func (r *Resolver) lostBefore(ctx context.Context, db store.DB) (time.Time, error) {
	loss, err := r.Queue.Restore.PeekLoss(ctx, db)
	if err != nil {
		return time.Time{}, err
	}
	return r.Engine.heeded(loss, &Record{State: Scheduled}).RestoredAt(), nil
}

// uncalledSince helps to detect lost commits. If rec shows no call that could explain what the
// provider reports in s, it returns when rec became due. Otherwise it returns the zero time. rec is
// a copy, so the changes below are not stored.
func (s *TransitionParams) uncalledSince(rec Record) time.Time {
	reopened := rec.Grant != "" || rec.pastFailures != ""
	if s.Manual || reopened || rec.State.Final() || rec.providerHasIt() || rec.SucceededOnce {
		return time.Time{}
	}
	if rec.NeverAttempted() {
		return rec.firstDue()
	}

	// Usually no loss of commits has affected the record, so its count of calls is complete.
	if !rec.MarkedByLoss() && rec.DueBeforeLoss.IsZero() {
		return time.Time{}
	}
	rec.withdrawLost()
	if s.Unsent {
		rec.withdraw(s.By)
	}
	if rec.Calls > 0 {
		return time.Time{}
	}
	return cmp.Or(rec.DueBeforeLoss, rec.FirstCallAt)
}

// accepted reports whether the provider has accepted a call of rec: it has reported a success, or that
// it has yet to decide. The outcome FAILED does not count, because some lookups return that for a call
// that they cannot find.
func (rec *Record) accepted() bool {
	return rec.State == Succeeded || rec.SavedState == Succeeded || !rec.WaitUntil.IsZero()
}

// proveLoss records that the provider has a call which the record id did not show.
func (e *Engine) proveLoss(ctx context.Context, id retrytype.ID, dueAt time.Time) {
	ctx, cancel := e.writeContext(ctx)
	defer cancel()

	if err := e.provider.ProveLoss(ctx, id, dueAt); err != nil {
		e.config.Logger.Error("cannot record that the database has lost a call; "+
			"run 'retryproof admin restored'", "id", id, "error", err)
	}
}
