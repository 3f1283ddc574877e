package totals

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// The daily recount checks each day once, after it has ended. This file repairs totals sooner, or
// again, after a replay, a restore or an upgrade, and covers those that an external job computes.

// staleDay is a day whose merchant totals may differ from the ledger and must be recomputed.
type staleDay struct {
	day   string
	dueAt time.Time // when the day's merchant totals are next checked against the ledger
}

var staleDays = store.NewTable("totals_stale_days", func(d *staleDay, c *store.Columns) {
	store.Text(c, "day", &d.day)
	c.Key()
	c.Changes()
	c.Time("due_at", &d.dueAt)
})

// MarkStale schedules the merchants' daily totals to be recomputed from the ledger, for the days
// that overlap [from, to] in any time zone.
func (j *Job) MarkStale(ctx context.Context, from, to time.Time) error {
	return markStale(ctx, j.db, j.clock.Now(), from, to)
}

func markStale(ctx context.Context, db store.DB, now, from, to time.Time) error {
	for day := from.Add(-dayFirst).UTC().Truncate(dayLength); !day.After(to.Add(dayFirst)); day = day.Add(dayLength) {
		stale := staleDay{day.Format(time.DateOnly), now}
		err := db.Update(ctx, store.Op{Name: "totals.stale", Now: now, Decide: func(tx *store.Tx) error {
			staleDays.Put(tx, &stale)
			return nil
		}})
		if err != nil {
			return err
		}
	}
	return nil
}

// MarkMissed reports a posting made at the given time whose event was not delivered by the queue.
// An external program (Config.External) reads the queue, so that day is then recounted. The
// built-in job reads the ledger and needs no recount.
func (j *Job) MarkMissed(ctx context.Context, at time.Time) error {
	if !j.config.External {
		return nil
	}
	return j.MarkStale(ctx, at, at)
}

// recountStale checks the merchants' totals against the ledger for up to ten of the days that
// MarkStale has scheduled and that are due.
func (j *Job) recountStale(ctx context.Context) error {
	var due []*staleDay
	err := staleDays.Each(ctx, j.db, store.List{}, func(d *staleDay) bool {
		if !d.dueAt.After(j.clock.Now()) {
			due = append(due, d)
		}
		return len(due) < 10
	})

	for i := 0; i < len(due) && err == nil; i++ {
		err = j.recountStaleDay(ctx, due[i])
	}
	return err
}

// recountStaleDay checks one day's merchant totals against the ledger. It schedules another check
// if it skipped totals that were still receiving postings. It also schedules one if it overrode an
// external program's total for a day that has not ended, because new postings do not update the
// overriding value.
func (j *Job) recountStaleDay(ctx context.Context, stale *staleDay) error {
	began := j.clock.Now()
	result, err := j.recount(ctx, stale.day)
	if err != nil {
		return err
	}

	now := j.clock.Now()
	again := result.skipped > 0 || j.config.External && len(result.wrong) > 0 && !dayHasEnded(stale.day, began)
	next := staleDay{stale.day, now.Add(10 * now.Sub(began))} // use at most a tenth of the time

	return j.db.Update(ctx, store.Op{Name: "totals.stale", Now: now, Decide: func(tx *store.Tx) error {
		switch current := staleDays.Get(tx, store.S(stale.day)); {
		case current == nil || !current.dueAt.Equal(stale.dueAt): // it was marked again meanwhile
		case again:
			staleDays.Put(tx, &next)
		default:
			staleDays.Delete(tx, store.S(stale.day))
		}
		return nil
	}})
}

func dayHasEnded(day string, now time.Time) bool {
	return day <= now.Add(-dayEnds).Format(time.DateOnly)
}

// corrections holds merchants' daily totals that are served in place of wrong ones from an external
// program (Config.External). They are computed from the ledger. The program's own table
// cannot be corrected, because the program would overwrite the row from its internal state.
var corrections = store.NewTable("totals_corrections", totalColumns)

// correctExternal compares the daily totals in journal, computed from the ledger, with those in
// shown, computed by an external program. Where they differ, it stores the ledger's total in the
// corrections table; where they agree, it deletes any stored correction.
func (j *Job) correctExternal(ctx context.Context, journal, shown []Total) error {
	keys := conv.Each(journal, func(t Total) store.Key { return corrections.Of(corrections.Encode(&t)) })
	return j.db.Update(ctx, store.Op{Name: "totals.correct", Reads: keys, Decide: func(tx *store.Tx) error {
		for i, t := range journal {
			key := []store.Value{store.S(t.MerchantID), store.S(t.Day), store.S(t.Currency)}
			switch current := corrections.Get(tx, key...); {
			case t != shown[i] && (current == nil || *current != t):
				corrections.Put(tx, &t)
			case t == shown[i] && current != nil:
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

		i, found := slices.BinarySearchFunc(list, *t, func(a, b Total) int {
			return cmp.Or(strings.Compare(a.Day, b.Day), strings.Compare(a.Currency, b.Currency))
		})
		if found {
			list[i] = *t
		} else {
			list = slices.Insert(list, i, *t)
		}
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
	if job.barrier != 0 && barrier != job.barrier {
		job.advancedAt = now
	}
	if job.barrier = barrier; now.Sub(job.advancedAt) > aliveFor {
		return 0, nil
	}

	feed := ledger.NewFeed(j.db)
	list, err := feed.Read(ctx, feedPage)
	if err != nil {
		return 0, err
	}

	// The job drops events that are far behind the others, and their day may have had its recount.
	marked := map[time.Time]bool{}
	for _, change := range list {
		if day := change.At.Truncate(dayLength); now.Sub(change.At) > time.Hour && !marked[day] {
			marked[day] = true
			if err := j.MarkStale(ctx, day, day.Add(dayLength)); err != nil {
				return 0, err
			}
		}
	}
	return len(list), feed.Confirm(ctx)
}

// Backfill returns the step of the data migration that computes the totals of postings written
// before the service kept totals. The step finds the first day with postings on or after its cursor,
// a UTC date, and schedules that day's recount. It returns the next date, or "" when it is done.
func Backfill(db store.DB, clock clock.Clock) func(context.Context, string) (string, error) {
	return func(ctx context.Context, cursor string) (string, error) {
		from, err := time.Parse(time.DateOnly, cursor)
		if err != nil {
			from = time.Unix(0, 0)
		}

		first, err := ledger.FirstMerchantPosting(ctx, db, from)
		if err != nil || first.IsZero() {
			return "", err
		}

		day := first.Truncate(dayLength)
		next := day.Add(dayLength)
		return next.Format(time.DateOnly), markStale(ctx, db, clock.Now(), day, next)
	}
}
