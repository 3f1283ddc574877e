package payments

import (
	"context"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// An event is deleted from the outbox once the queue acknowledges it, so a lost queue loses events.
// After a database restore, a queue's deduplication window can also drop the events of payments that
// are made again. Events are derived from payments and refunds, so a replay can rebuild them.

// replayMinAge and replayMaxAge bound the age of the payments and refunds that ReplayOnce checks
// for lost queue events. An event is normally delivered within replayMinAge.
const (
	replayMinAge = 15 * time.Minute
	replayMaxAge = 24 * time.Hour
)

// ReplayOnce recovers from lost queue messages by applying their events from the database. It calls
// [System.Replay] for the payments and refunds that are between 15 minutes and 24 hours old and
// that this process has not checked yet. The returned count is always 0.
func (s *System) ReplayOnce(ctx context.Context) (int, error) {
	now := s.deps.Clock.Now()
	maxAge := min(replayMaxAge, s.config.HistoryRetention-time.Hour) // Replay rejects anything older
	from, to := now.Add(-maxAge), now.Add(-replayMinAge)
	if last := time.UnixMicro(s.replayedUntil.Load()); last.After(from) {
		from = last
	}
	if to.Sub(from) < replayMinAge {
		return 0, nil
	}

	result, err := s.Replay(ctx, from, to)
	if result.Applied > 0 {
		s.deps.Metrics.Add("retryproof_replayed_events_total", float64(result.Applied))
		s.deps.Logger.Warn("applied payment or refund events from the database because the queue never delivered them; "+
			"check whether the queue lost messages",
			"events", result.Applied, "from", from, "to", to)
	}
	if err == nil {
		s.replayedUntil.Store(to.UnixMicro())
	}
	return 0, err
}

// Replayed is the result of [System.Replay].
type Replayed struct {
	// Events counts the events that were checked: one for each successful payment or refund in the
	// requested time range.
	Events int `json:"events"`
	// Applied counts the payments and refunds whose event was missing and was applied by this replay.
	Applied int `json:"applied"`
}

// Replay applies the events of the successful payments and refunds created in [from, to), without
// the queue. It skips events that were already applied, and a later delivery has no effect. If it is
// interrupted, run it again.
//
// It returns CodeInvalid if from is older than Config.HistoryRetention, because the records that
// prevent a second notification have then expired.
func (s *System) Replay(ctx context.Context, from, to time.Time) (Replayed, error) {
	var result Replayed
	if oldest := s.deps.Clock.Now().Add(-s.config.HistoryRetention); !from.After(oldest) {
		return result, invalid("the start of the period to replay (from) must be after " +
			oldest.UTC().Format(time.RFC3339) + "; replaying older events could send duplicate notifications")
	}

	for _, op := range []*operation{&s.charges, &s.refunds} {
		err := op.eachSuccess(ctx, from, to, func(id retryproof.ID) error {
			return s.replayEvent(ctx, op, id, &result)
		})
		if err != nil {
			return result, err
		}
	}
	return result, nil
}

// eachSuccess calls f for each successful payment or refund created in [from, to), until f fails.
func (o *operation) eachSuccess(ctx context.Context, from, to time.Time, f func(retryproof.ID) error) error {
	for after, more := (record{}), true; more; {
		page, err := o.listLocal(ctx, from, to, after)
		for _, r := range page {
			if err == nil && r.state == retryproof.StateSucceeded {
				err = f(retryproof.ID(r.reference))
			}
			after = r
		}
		if err != nil {
			return err
		}
		more = len(page) == pageOfRecords
	}
	return nil
}

// replayEvent credits or debits the merchant for one successful payment or refund, unless the
// ledger already has that entry. It also sends the push notification if that is still pending.
func (s *System) replayEvent(ctx context.Context, op *operation, id retryproof.ID, result *Replayed) error {
	result.Events++
	eventID := id.Sub("SUCCEEDED")
	applied, err := ledger.Posted(ctx, s.deps.DB, eventID)
	if err != nil {
		return err
	}
	if !applied {
		if err := s.applyLostEvent(ctx, op, id); err != nil {
			return err
		}
		result.Applied++
	}

	if s.deps.Push == nil {
		return nil
	}
	notification, err := s.notification(ctx, eventID)
	if err != nil || notification == nil || notification.State != notify.Pending {
		return err
	}
	return s.notifier.Finish(ctx, notificationKey(eventID))
}

func (s *System) applyLostEvent(ctx context.Context, op *operation, id retryproof.ID) error {
	stored, err := op.runner.Get(ctx, id)
	if err != nil {
		return err
	}

	event := stored.Input.succeededAt(stored.UpdatedAt)
	event.DuplicateOf, err = store.UpdateResult(ctx, store.Named(s.deps.DB, "payments.order"), s.deps.Clock.Now(),
		func(tx *store.Tx) (retryproof.ID, error) { return duplicateOf(tx, stored.Input) })
	if err != nil {
		return err
	}
	if err := s.flagDuplicateOrder(ctx, event); err != nil {
		return err
	}
	if err := s.markStaleIfExternal(ctx, event.At, event.At); err != nil {
		return err
	}
	return s.deps.DB.Update(ctx, store.Op{
		Name:   "payments.replay",
		Now:    s.deps.Clock.Now(),
		Decide: func(tx *store.Tx) error { return s.credit(tx, event) },
	})
}
