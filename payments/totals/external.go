package totals

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// This file covers the totals that an external job computes (Config.External).

// MarkMissed reports a posting made at the given time whose event was not delivered by the queue.
// An external program (Config.External) reads the queue, so that day is then recounted. The
// built-in job reads the ledger and needs no recount.
func (j *Job) MarkMissed(ctx context.Context, at time.Time) error {
	if !j.config.External {
		return nil
	}
	return j.MarkStale(ctx, at)
}

// corrections holds merchants' daily totals that are served in place of those from an external
// program (Config.External). They are computed from the ledger. The program's own table
// cannot be corrected, because the program would overwrite the row from its internal state.
var corrections = store.NewTable("totals_corrections", totalColumns)

// correctExternal stores or deletes corrections: totals that readers see in place of those from an
// external job. journal holds the totals summed from the ledger, and shown the job's, in the same
// order.
//
// A correction is needed if the two differ. It is also needed for a day with postings that has
// ended, because the job could not compute that day again once the queue has dropped its events.
func (j *Job) correctExternal(ctx context.Context, journal, shown []Total, ended bool) error {
	keys := conv.Each(journal, func(t Total) store.Key { return corrections.Of(corrections.Encode(&t)) })
	return j.db.Update(ctx, store.Op{Name: "totals.correct", Reads: keys, Decide: func(tx *store.Tx) error {
		for i, t := range journal {
			key := keys[i].Values()
			needed := t != shown[i] || (ended && t.Count > 0)
			switch current := corrections.Get(tx, key...); {
			case needed && (current == nil || *current != t):
				corrections.Put(tx, &t)
			case !needed && current != nil:
				corrections.Delete(tx, key...)
			}
		}
		return nil
	}})
}

// applyCorrections merges the corrections table, which holds totals recomputed from the ledger,
// into list, a merchant's daily totals. For the days in (after, last], each correction replaces the
// entry with the same day and currency, or is inserted if there is none.
func (j *Job) applyCorrections(ctx context.Context, list []Total, merchant, after, last string) ([]Total, error) {
	prefix := []store.Value{store.S(merchant)}
	scan := store.List{Prefix: prefix, After: append(prefix, store.S(after))}
	err := corrections.Each(ctx, j.db, scan, func(t *Total) bool {
		if t.Day > last {
			return false
		}
		list = put(list, *t)
		return true
	})
	return list, err
}

// externalJob holds the latest checkpoint that this process has seen from the external program that
// computes the daily totals, and when that checkpoint last changed.
type externalJob struct {
	barrier    stream.Tag
	advancedAt time.Time
}

// followExternal deletes a batch of postings from the [ledger.Feed], which nothing else reads when
// an external program computes the merchants' daily totals. It deletes nothing unless that program
// has saved a checkpoint in the last minute, so the age of the feed's oldest posting reveals a
// stall.
func (j *Job) followExternal(ctx context.Context) (int, error) {
	const aliveFor = time.Minute

	now, job := j.clock.Now(), &j.external
	barrier, err := stream.LastBarrier(ctx, j.db, JobName)
	if err != nil {
		return 0, err
	}
	// The barrier identifies the program's latest checkpoint. The first one that this process sees
	// may be old, so only a change shows that the program is alive.
	if job.barrier != 0 && barrier != job.barrier {
		job.advancedAt = now
	}
	job.barrier = barrier
	if now.Sub(job.advancedAt) > aliveFor {
		return 0, nil
	}

	feed := ledger.NewFeed(j.db)
	list, err := feed.Read(ctx, feedPage)
	if err != nil {
		return 0, err
	}
	if len(list) == 0 {
		return 0, nil
	}

	oldest := now
	for _, change := range list {
		if change.At.Before(oldest) {
			oldest = change.At
		}
	}

	// The built-in job will never read these postings, so it must recount their days if it takes over.
	if err := j.markStale(ctx, JobName, oldest); err != nil {
		return 0, err
	}

	// The external job drops events that are much older than the others that it has seen. Their day may
	// already have been recounted, so schedule another recount.
	if now.Sub(oldest) > time.Hour {
		if err := j.MarkStale(ctx, oldest); err != nil {
			return 0, err
		}
	}
	return len(list), feed.Confirm(ctx)
}
