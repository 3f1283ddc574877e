package repair

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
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
// [Service.Replay] for the payments and refunds that are between 15 minutes and 24 hours old and
// that this process has not checked yet. The returned count is always 0.
func (s *Service) ReplayOnce(ctx context.Context) (int, error) {
	now := s.deps.Clock.Now()
	maxAge := min(replayMaxAge, s.config.HistoryRetention-time.Hour) // Replay rejects anything older
	from := later(now.Add(-maxAge), time.UnixMicro(s.replayedUntil.Load()))
	to := now.Add(-replayMinAge)
	if to.Sub(from) < replayMinAge {
		return 0, nil
	}

	result, err := s.Replay(ctx, from, to)
	if result.Applied > 0 {
		s.deps.Metrics.Add("retryproof_replayed_events_total", float64(result.Applied))
		s.deps.Logger.Warn("applied payment or refund events from the database because the queue "+
			"never delivered them; check whether the queue lost messages",
			"events", result.Applied, "from", from, "to", to)
	}
	if err != nil {
		return 0, err
	}
	s.replayedUntil.Store(to.UnixMicro())
	return 0, nil
}

// Replayed is the result of [Service.Replay].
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
func (s *Service) Replay(ctx context.Context, from, to time.Time) (Replayed, error) {
	var result Replayed
	if oldest := s.deps.Clock.Now().Add(-s.config.HistoryRetention); !from.After(oldest) {
		return result, errs.Invalid("the start of the period to replay (from) must be after " +
			oldest.UTC().Format(time.RFC3339) + "; replaying older events could send duplicate notifications")
	}

	for _, op := range []*operation{s.charges, s.refunds} {
		err := op.eachSuccess(ctx, from, to, func(id retrytype.ID) error {
			applied, err := op.ReplayEvent(ctx, id, s.totals.MarkMissed)
			result.Events++
			if applied {
				result.Applied++
			}
			return err
		})
		if err != nil {
			return result, err
		}
	}
	return result, nil
}

// eachSuccess calls f for each successful payment or refund created in [from, to), until f fails.
func (o *operation) eachSuccess(ctx context.Context, from, to time.Time, f func(retrytype.ID) error) error {
	return o.eachLocal(ctx, from, to, func(e reconcile.Entry) error {
		if e.State != retrytype.StateSucceeded {
			return nil
		}
		return f(retrytype.ID(e.Reference))
	})
}

// eachLocal calls f for each payment or refund created in [from, to), until f fails.
func (o *operation) eachLocal(ctx context.Context, from, to time.Time, f func(reconcile.Entry) error) error {
	var last reconcile.Entry
	for {
		page, err := o.listLocal(ctx, from, to, retrytype.ID(last.Reference), last.At)
		if err != nil {
			return err
		}
		for _, entry := range page {
			if err := f(entry); err != nil {
				return err
			}
		}
		if len(page) < pageOfRecords {
			return nil
		}
		last = page[len(page)-1]
	}
}
