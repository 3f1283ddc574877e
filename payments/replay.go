package payments

import (
	"context"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/queue"
)

// A queue that is lost takes along what it had accepted: the events are gone from the outbox, and nobody
// has applied them. One with a dedup window does the same to a ledger that was set back: it drops the events of
// payments that were lost and made again. They all follow from the payments, names included, so that they can
// be made again.

// What ReplayOnce looks at: longer ago than an event usually takes, and not longer than a day.
const (
	replayAfter = 15 * time.Minute
	replayFrom  = 24 * time.Hour
)

// ReplayOnce replays what was made since the last time, and a while ago.
func (s *System) ReplayOnce(ctx context.Context) (int, error) {
	now := s.deps.Clock.Now()
	from, to := now.Add(-replayFrom), now.Add(-replayAfter)
	if last := time.UnixMicro(s.replayed.Load()); last.After(from) {
		from = last
	}
	if to.Sub(from) < replayAfter {
		return 0, nil
	}
	out, err := s.Replay(ctx, from, to)
	if out.Applied > 0 {
		s.deps.Metrics.Add("retryproof_replayed_events_total", float64(out.Applied))
		s.deps.Log.Warn("settled payments had no credit, and have it now: did the queue lose their events?", "payments", out.Applied, "from", from, "to", to)
	}
	if err == nil {
		s.replayed.Store(to.UnixMicro())
	}
	return 0, err
}

// Replayed is what a replay found.
type Replayed struct {
	// Events follow from what was settled.
	Events int `json:"events"`
	// Applied are those of them that had never been applied, and are now.
	Applied int `json:"applied"`
}

// Replay applies the events of the settled payments and refunds that were made in [from, to), without
// the queue. What was applied before is left, and a copy that still comes is a repeat. A crash in the
// middle leaves the rest: run it again. From must be younger than Config.HistoryRetention, after which it
// is forgotten who was notified.
func (s *System) Replay(ctx context.Context, from, to time.Time) (Replayed, error) {
	var out Replayed
	if oldest := s.deps.Clock.Now().Add(-s.config.HistoryRetention); !from.After(oldest) {
		return out, invalid("events are known to have been applied since " + oldest.UTC().Format(time.RFC3339) + ": begin later")
	}
	for _, m := range []*movement{&s.charges, &s.refunds} {
		for after, more := (transfer{}), true; more; {
			page, err := m.ours(ctx, from, to, after)
			for _, t := range page {
				if err == nil && t.state == effect.Succeeded {
					err = s.replay(ctx, &out, m, t)
				}
				after = t
			}
			if err != nil {
				return out, err
			}
			more = len(page) == pageOfRecords
		}
	}
	return out, nil
}

// replay does for one success what its event would have done. Each brings a notification, so that one whose
// notification is recorded was applied.
func (s *System) replay(ctx context.Context, out *Replayed, m *movement, t transfer) error {
	t, err := s.withPayment(ctx, t)
	if err != nil {
		return err
	}
	e := m.announce(t)
	out.Events++
	told, err := s.deps.Store.Notify.Get(ctx, notify.Key{EventID: e.ID, Channel: channelPush})
	if err != nil || told != nil && told.State != notify.Pending {
		return err
	}
	if told == nil {
		a, err := s.apply(ctx, queue.Delivery{Message: queue.Message{ID: e.ID, Group: e.Group, Type: e.Type, Body: e.Body}})
		if err != nil {
			return err
		}
		a.At = t.updatedAt // when it was settled, or a refund since
		first, err := s.deps.Store.Inbox.Apply(ctx, a)
		if err != nil {
			return err
		}
		if first {
			out.Applied++
		}
	}
	return s.notifier.Finish(ctx, e.ID)
}

// replayForOperator replays a period.
func (s *System) replayForOperator(r *http.Request, name string) (any, error) {
	period, err := readPeriod(r)
	if err != nil {
		return nil, err
	}
	out, err := s.Replay(r.Context(), period.From, period.To)
	if err != nil {
		return nil, err
	}
	s.deps.Log.Info("a period's events were replayed", "by", name, "from", period.From, "to", period.To, "events", out.Events, "applied", out.Applied)
	return out, nil
}
