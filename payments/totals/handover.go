package totals

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/store"
)

// The built-in job and an external job share the results table, and the job that takes over deletes
// the other's rows. The days that it has missed are therefore recounted from the ledger. Until then,
// they are served from a table that the takeover leaves alone.

// inheritHistory schedules a recount of all days for an external job, if the built-in job has saved a
// checkpoint since the last such recount. The queue no longer has the events of most of those days.
func (j *Job) inheritHistory(ctx context.Context) error {
	builtIn, err := stream.Last(ctx, j.db, JobName)
	if err != nil {
		return err
	}
	if builtIn.SavedAt.IsZero() {
		return nil
	}

	cursor, err := recounts.Find(ctx, j.db, store.S(externalKey))
	if err != nil {
		return err
	}
	if cursor != nil && cursor.inheritedAt.Equal(builtIn.SavedAt) {
		return nil
	}

	if err := j.markAll(ctx); err != nil {
		return err
	}
	_, err = updateRecount(ctx, j.db, externalKey, j.clock.Now(), func(r *Recount) {
		r.inheritedAt = builtIn.SavedAt
	})
	return err
}

// fillFromPreviousJob covers the gap after a switch between the built-in job and an external one
// (Config.External), in which the new job lacks days that it has yet to recount. For a merchant's
// days in (after, last] that await a recount, it adds the previous job's totals to list. If both
// jobs have a total, it keeps the one that includes more postings.
func (j *Job) fillFromPreviousJob(ctx context.Context, list []Total, merchant, after, last string) ([]Total, error) {
	cursor, err := recounts.Find(ctx, j.db, store.S(j.recountKey))
	if err != nil {
		return nil, err
	}
	if cursor != nil {
		// If no day awaits a recount, there is no gap to fill.
		if cursor.staleAt.IsZero() {
			return list, nil
		}

		// The days before cursor.next have been recounted. The bound is exclusive, so use the day
		// before.
		after = max(after, cursor.next.Add(-dayLength).Format(time.DateOnly))
	}

	fill := func(t Total) bool {
		if t.Day > last {
			return false
		}
		if i, found := search(list, t); !found || list[i].Count < t.Count {
			list = put(list, t)
		}
		return true
	}

	prefix := []store.Value{store.S(merchant)}
	start := []store.Value{store.S(merchant), store.S(after)}
	if j.config.External {
		// The built-in job's totals survive in its last checkpoint.
		err = tables.EachSaved(ctx, j.db, JobName, prefix, start, fill)
	} else {
		// An external job's days survive in the corrections table.
		scan := store.List{Prefix: prefix, After: start}
		err = corrections.Each(ctx, j.db, scan, func(t *Total) bool { return fill(*t) })
	}
	return list, err
}
