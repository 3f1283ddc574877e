package scheduler

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/store"
)

// applyRate returns the chosen candidates that Queue.Rate allows now, and counts them against it. If it
// holds some back, it sets q.rateAt to the time at which it allows the next.
//
// All replicas share the rate through the queue's settings. Those are not on the rows' shard, so this
// is not part of the claim's transaction.
func (q *Queue[T]) applyRate(ctx context.Context, chosen []candidate) ([]candidate, error) {
	if q.Rate == 0 {
		return chosen, nil
	}

	var allowed, calls []candidate
	for _, c := range chosen {
		if c.local {
			allowed = append(allowed, c)
		} else {
			calls = append(calls, c)
		}
	}
	if len(calls) == 0 {
		return allowed, nil
	}

	type grant struct {
		calls  int
		nextAt time.Time
	}
	key, now := q.settingsKey(q.id()), q.Clock.Now()
	spacing := time.Duration(float64(time.Second) / q.Rate)

	named := store.Named(q.DB, "queue.rate")
	granted, err := store.UpdateResult(ctx, named, now, func(tx *store.Tx) (grant, error) {
		row := q.decode(q.id(), tx.Row(key))
		if now.Sub(row.rateAt) > paceSlack { // an idle queue saves nothing up
			row.rateAt = now
		}

		n := 0
		for n < len(calls) && !row.rateAt.After(now) {
			row.rateAt = row.rateAt.Add(spacing)
			n++
		}
		if n > 0 {
			queues.Put(tx, row)
		}
		return grant{calls: n, nextAt: row.rateAt}, nil
	}, key)
	if err != nil {
		return nil, err
	}

	// q.rateAt delays the whole next turn. Leave it unset while there is work that makes no call,
	// because the rate must not delay that.
	if granted.calls < len(calls) && len(allowed) == 0 {
		q.rateAt = granted.nextAt
	}
	return append(allowed, calls[:granted.calls]...), nil
}
