package totals

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// Recount is the progress of the checks of the totals against the ledger. One cursor serves every reason
// for a check: it advances as days end, and [Job.MarkStale] moves it back. So does a database restore.
type Recount struct {
	// Compared is the number of totals that were checked for Day, the last day that was checked after its
	// end. It is a date such as 2026-12-22.
	Compared int    `json:"compared"`
	Day      string `json:"day"`
	// Differences is the number of totals that were wrong.
	Differences int       `json:"differences"`
	FinishedAt  time.Time `json:"finished_at"`

	job     string
	next    time.Time // 00:00 UTC of the first day to check
	staleAt time.Time // when the days that have not ended are due for a check; zero if they need none
	cleanAt time.Time // when such a check last found nothing left to do

	markedAt    time.Time // when days were last marked as stale; later days need no early check
	inheritedAt time.Time // the built-in job's last checkpoint before an external job took over
}

var recounts = store.NewTable("totals_recounts", func(r *Recount, c *store.Columns) {
	store.Text(c, "job", &r.job)
	c.Key()
	c.Changes()
	store.Text(c, "day", &r.Day)
	c.Time("finished_at", &r.FinishedAt)
	store.Int(c, "compared", &r.Compared)
	store.Int(c, "differences", &r.Differences)
	c.Time("next_day", &r.next)
	c.Time("stale_at", &r.staleAt)
	c.Time("clean_at", &r.cleanAt)
	c.Time("marked_at", &r.markedAt)
	c.Time("inherited_at", &r.inheritedAt)
})

// correctionsPerCheckpoint is the most daily totals of merchants that are corrected in one
// transaction (a checkpoint). Each changes up to two rows, and DynamoDB allows 100 per transaction.
const correctionsPerCheckpoint = 45

// WrongTotal is a merchant's daily total that differs from the sum of that day's postings in the
// accounting journal.
type WrongTotal struct {
	Total
	// Ledger is the sum of the day's postings, and LedgerCount is their number.
	Ledger      int64 `json:"ledger"`
	LedgerCount int64 `json:"ledger_count"`
}

// dayFirst and dayEnds bound a calendar day in any time zone, relative to 00:00 UTC on that date:
// the day starts at most dayFirst earlier and ends at most dayEnds later.
const (
	dayEnds  = 38 * time.Hour // from 00:00 UTC to that date's end in UTC-12, plus 2 hours for late ledger postings
	dayFirst = 14 * time.Hour // how much earlier the day starts in UTC+14 than in UTC
)

// externalKey is the key of the cursor while an external job computes the totals (Config.External). After
// a switch back, the other cursor resumes where it left off.
const externalKey = JobName + " external"

// updateRecount applies change to the cursor stored under key, the row that tracks which days still
// need a recount, and returns the result. It creates the row on first use, and otherwise writes
// only if something has changed.
func updateRecount(ctx context.Context, db store.DB, key string, now time.Time, change func(*Recount)) (Recount, error) {
	return store.UpdateResult(ctx, store.Named(db, "totals.recount"), now, func(tx *store.Tx) (Recount, error) {
		stored := recounts.Get(tx, store.S(key))
		r := *cmp.Or(stored, &Recount{job: key})
		// A new cursor starts at the latest day that has ended in every time zone.
		r.next = cmp.Or(r.next, now.Add(-dayEnds).Truncate(dayLength))
		change(&r)
		if stored == nil || r != *stored {
			recounts.Put(tx, &r)
		}
		return r, nil
	})
}

// MarkStale schedules a recount of every day that can have postings made at from or later.
func (j *Job) MarkStale(ctx context.Context, from time.Time) error {
	return j.markStale(ctx, j.recountKey, from)
}

// markStale schedules a recount of every day that can have postings made at from or later. It moves
// the cursor stored under key back to the first such day in any time zone.
func (j *Job) markStale(ctx context.Context, key string, from time.Time) error {
	now := j.clock.Now()
	day := from.Add(-dayFirst).Truncate(dayLength)
	_, err := updateRecount(ctx, j.db, key, now, func(r *Recount) {
		r.staleAt, r.markedAt = now, now
		if day.Before(r.next) {
			r.next = day
		}
	})
	return err
}

// recountDue recounts the days that are due: it compares their totals with the ledger and corrects
// them. It does nothing while another process runs the built-in job.
func (j *Job) recountDue(ctx context.Context) error {
	now := j.clock.Now()
	interval, markStaleDays := time.Minute, j.markChangedDays
	if j.config.External {
		// Only a recount updates the corrections to an external job's totals, so look more often.
		interval, markStaleDays = recountBudget, j.inheritHistory
	}

	if now.Sub(j.recountedAt) < interval {
		return nil
	}
	if !j.stream.Running() && !j.config.External {
		return nil
	}
	j.recountedAt = now

	if err := markStaleDays(ctx); err != nil {
		return err
	}
	cursor, caughtUp, err := j.recountEndedDays(ctx, now)
	if err != nil {
		return err
	}

	openDaysDue := !cursor.staleAt.IsZero() && !now.Before(cursor.staleAt)
	if !caughtUp || !openDaysDue {
		return nil
	}
	return j.recountOpenDays(ctx, cursor)
}

// recountEndedDays recounts the days that have ended by now, oldest first, and moves the stored
// cursor past each one. caughtUp is false if it stopped early, because a day is still receiving
// postings or because it has run for longer than recountBudget.
func (j *Job) recountEndedDays(ctx context.Context, now time.Time) (cursor Recount, caughtUp bool, err error) {
	cursor, err = j.loadCursor(ctx, now)
	if err != nil {
		return Recount{}, false, err
	}

	for now.Sub(cursor.next) >= dayEnds {
		start := cursor.next
		day := start.Format(time.DateOnly)
		result, err := j.Recount(ctx, day)
		if err != nil {
			return Recount{}, false, err
		}
		if result.Skipped > 0 {
			return cursor, false, nil
		}

		cursor, err = updateRecount(ctx, j.db, j.recountKey, now, func(r *Recount) {
			if r.next.Equal(start) { // otherwise MarkStale has moved the cursor back meanwhile
				r.Day, r.FinishedAt = day, now
				r.Compared, r.Differences = result.Compared, len(result.Wrong)
				r.next = r.next.Add(dayLength)
			}
		})
		if err != nil {
			return Recount{}, false, err
		}
		if j.clock.Now().Sub(now) > recountBudget {
			return cursor, false, nil
		}
	}
	return cursor, true, nil
}

// loadCursor returns the stored progress of the recounts. It goes through an update that changes
// nothing, because that creates the row on first use.
func (j *Job) loadCursor(ctx context.Context, now time.Time) (Recount, error) {
	return updateRecount(ctx, j.db, j.recountKey, now, func(*Recount) {})
}

// markChangedDays schedules a recount of the days whose totals the built-in job cannot update
// itself: those with a posting that arrived too late, and all days if a time zone has changed.
func (j *Job) markChangedDays(ctx context.Context) error {
	// One total is enough: the list starts with the oldest, and MarkStale covers all later days.
	late, err := j.stream.Recounts(ctx, 1)
	if err != nil {
		return err
	}
	if len(late) > 0 {
		day, _ := time.Parse(time.DateOnly, late[0].Day) // the job formatted it
		if err := j.MarkStale(ctx, day); err != nil {
			return err
		}
	}
	return j.syncZones(ctx)
}

// recountBudget is how long one call of RunOnce keeps recounting ended days. It is short, because
// no new postings are summed meanwhile.
const recountBudget = 10 * time.Second

// recountOpenDays recounts the days that were marked as stale and have not ended yet. before is the
// cursor as the caller read it. The days stay stale, and are recounted again soon, if a total was still
// receiving postings. They also stay stale if an external job's total had to be overridden with a
// correction, because new postings do not update a correction.
func (j *Job) recountOpenDays(ctx context.Context, before Recount) error {
	began := j.clock.Now()

	// Keep recounting while an open day may have postings from before the built-in job's last
	// checkpoint (inheritedAt). The external job can start at any time, and then deletes the totals
	// that the built-in job has counted for that day.
	again := before.next.Before(before.inheritedAt.Add(dayFirst))
	for day := before.next; day.Before(before.markedAt.Add(dayFirst)); day = day.Add(dayLength) {
		result, err := j.Recount(ctx, day.Format(time.DateOnly))
		if err != nil {
			return err
		}
		overridden := j.config.External && len(result.Wrong) > 0
		again = again || result.Skipped > 0 || overridden
	}

	now := j.clock.Now()
	_, err := updateRecount(ctx, j.db, j.recountKey, now, func(r *Recount) {
		switch {
		case *r != before: // it was marked again meanwhile
		case again:
			// Wait ten times as long as this recount took, so that recounts use at most a tenth of the
			// time.
			r.staleAt = now.Add(10 * now.Sub(began))
		default:
			r.staleAt, r.cleanAt = time.Time{}, now
		}
	})
	return err
}

// merchantZone is the time zone of a merchant's daily totals. changedAt is when it replaced another.
type merchantZone struct {
	merchant, zone string
	changedAt      time.Time
}

var zones = store.NewTable("totals_zones", func(z *merchantZone, c *store.Columns) {
	store.Text(c, "merchant", &z.merchant)
	c.Key()
	c.Changes()
	store.Text(c, "zone", &z.zone)
	c.Time("changed_at", &z.changedAt)
})

// syncZones stores each merchant's configured time zone, when the process takes over the job and then
// hourly. A new zone moves postings between days, so a recount of all days is scheduled first.
func (j *Job) syncZones(ctx context.Context) error {
	now := j.clock.Now()
	if now.Sub(j.zonesAt) < time.Hour {
		return nil
	}

	var failed error
	err := ledger.EachBalance(ctx, j.db, func(p ledger.Posting) {
		if merchant, _ := payments.MerchantOf(p.Account); failed == nil {
			failed = errors.Join(j.syncZone(ctx, merchant), j.stream.Save(ctx)) // Save renews the job's lease
		}
	})
	err = errors.Join(err, failed)
	if err == nil {
		j.zonesAt = now
	}
	return err
}

// syncZone stores the merchant's configured time zone. If that replaces another zone, it first
// schedules a recount of all days, so that a crash in between cannot skip the recount.
func (j *Job) syncZone(ctx context.Context, merchant string) error {
	z := merchantZone{merchant: merchant, zone: j.config.TimeZone(merchant).String()}
	stored, err := zones.Find(ctx, j.db, store.S(merchant))
	if err != nil {
		return err
	}
	if stored != nil && stored.zone == z.zone {
		return nil
	}
	if stored != nil {
		if err := j.markAll(ctx); err != nil {
			return err
		}
		z.changedAt = j.clock.Now()
	}
	return j.db.Update(ctx, store.Op{Name: "totals.zone", Decide: func(tx *store.Tx) error {
		zones.Put(tx, &z)
		return nil
	}})
}

// markAll schedules a recount of all days that have postings.
func (j *Job) markAll(ctx context.Context) error {
	first, err := ledger.FirstMerchantPosting(ctx, j.db, time.Unix(0, 0))
	if err != nil || first.IsZero() {
		return err
	}
	return j.MarkStale(ctx, first)
}

// markRecounting sets Total.Recounting on those totals in list that may mix postings from two time
// zones. A total may do so if the merchant's configured zone is not stored yet, or if the day awaits
// the recount that follows a change of zone.
func (j *Job) markRecounting(ctx context.Context, merchant string, list []Total) error {
	z, err := zones.Find(ctx, j.db, store.S(merchant))
	if z == nil {
		return err
	}
	r, err := recounts.Find(ctx, j.db, store.S(JobName))
	for i := range list {
		day, _ := time.Parse(time.DateOnly, list[i].Day) // the job formatted it
		zoneNotStored := z.zone != j.config.TimeZone(merchant).String()
		recountUnfinished := r != nil && r.cleanAt.Before(z.changedAt)
		notReached := recountUnfinished && !day.Before(r.next)
		mayPredateChange := day.Sub(z.changedAt) < dayEnds
		list[i].Recounting = zoneNotStored || (notReached && mayPredateChange)
	}
	return err
}

// Result is the result of [Job.Recount].
type Result struct {
	// Compared counts the totals that were compared, and Skipped those that are still receiving postings.
	Compared, Skipped int
	Wrong             []WrongTotal
}

// Recount compares the merchants' totals for a day, such as "2026-12-22", with the sums of their ledger
// postings. It corrects them if this process runs the job that maintains the totals, or if an external
// job does (Config.External). It must not run concurrently with [Job.RunOnce].
func (j *Job) Recount(ctx context.Context, day string) (result Result, err error) {
	// Dates in this format sort chronologically.
	ended := day <= j.clock.Now().Add(-dayEnds).Format(time.DateOnly)

	// A checkpoint writes the totals that are compared below, and removes their postings from the feed.
	if err := j.stream.Save(ctx); err != nil {
		return result, err
	}
	sums, err := j.sumOfDay(ctx, day)
	if err != nil {
		return result, err
	}

	// Totals that still have postings waiting in the ledger's feed are skipped, because they would
	// differ from the sums. Read the feed after computing the sums. Every summed posting is then either
	// in the stored totals already, or found in the feed.
	changing, err := j.changing(ctx)
	if err != nil {
		return result, err
	}
	keys := slices.SortedFunc(maps.Keys(sums), func(a, b Total) int {
		return cmp.Or(strings.Compare(a.MerchantID, b.MerchantID), strings.Compare(a.Currency, b.Currency))
	})
	keys = slices.DeleteFunc(keys, func(key Total) bool { return changing[key] })
	result.Compared, result.Skipped = len(keys), len(sums)-len(keys)

	for batch := range slices.Chunk(keys, correctionsPerCheckpoint) {
		shown, err := tables.Get(ctx, j.db, JobName, batch)
		if err != nil {
			return result, err
		}

		journal := conv.Each(batch, func(key Total) Total { return sums[key] })
		for i, t := range journal {
			if t != shown[i] {
				result.Wrong = append(result.Wrong, WrongTotal{Total: shown[i], Ledger: t.Total, LedgerCount: t.Count})
			}
		}
		if err := j.correct(ctx, journal, shown, ended); err != nil {
			return result, err
		}
	}

	// Do not log differences for a day that has not ended if an external job computes the totals. That
	// job is often just a few seconds behind the ledger.
	if j.config.External && !ended {
		return result, nil
	}
	if len(result.Wrong) > 0 { // one line, because a change of job or time zone affects every merchant
		w := result.Wrong[0]
		j.metrics.Add("retryproof_totals_differences_total", float64(len(result.Wrong)))
		j.log.Warn("daily totals differed from the sums of that day's ledger postings; the first is shown",
			"differences", len(result.Wrong),
			"merchant", w.MerchantID, "day", w.Day, "currency", w.Currency, "total", w.Total.Total, "ledger", w.Ledger)
	}
	return result, nil
}

// correct makes readers see the totals in journal, which were summed from the ledger, in place of
// the stored totals in shown. ended reports whether their day is over.
func (j *Job) correct(ctx context.Context, journal, shown []Total, ended bool) error {
	if j.config.External {
		return j.correctExternal(ctx, journal, shown, ended)
	}
	if err := j.stream.Correct(ctx, journal); err != nil {
		return err
	}
	return j.stream.Save(ctx) // or a crash could undo the correction of a finished day
}

// sumOfDay sums each merchant's postings for a day, by currency. Each key of the result is a Total
// with only MerchantID, Day and Currency set. Merchants without postings get a zero total.
func (j *Job) sumOfDay(ctx context.Context, day string) (map[Total]Total, error) {
	begins, err := time.Parse(time.DateOnly, day)
	if err != nil {
		return nil, errs.Invalid("day must be a date such as 2026-12-22")
	}

	sums, count := map[Total]Total{}, Program(j.config.TimeZone)
	var leaseErr error
	renewLease := func() { // a day may take longer to read than the job's lease
		if leaseErr == nil {
			leaseErr = j.stream.Save(ctx)
		}
	}

	err = ledger.EachBalance(ctx, j.db, func(p ledger.Posting) {
		merchant, _ := payments.MerchantOf(p.Account)
		key := Total{MerchantID: merchant, Day: day, Currency: p.Currency}
		sums[key] = key
		renewLease()
	})
	if err != nil {
		return nil, err
	}

	from, to := begins.Add(-dayFirst), begins.Add(dayEnds)
	err = ledger.MerchantsBetween(ctx, j.db, from, to, func(p ledger.Posting, at time.Time) {
		m := ledger.Change{Posting: p, At: at}
		if key, err := count.Row(m); err == nil && key.Day == day {
			sums[key] = count.Step(cmp.Or(sums[key], key), m)
		}
		renewLease()
	})
	return sums, errors.Join(err, leaseErr)
}

// changing returns the keys of the merchants' daily totals that are about to change, because some
// ledger postings have not been added to them yet. It returns none if an external job computes the
// totals (Config.External).
func (j *Job) changing(ctx context.Context) (map[Total]bool, error) {
	if j.config.External {
		return nil, nil
	}

	out, row := map[Total]bool{}, Program(j.config.TimeZone).Row
	for feed := ledger.NewFeed(j.db); ; {
		page, err := feed.Read(ctx, feedPage)
		for _, change := range page {
			if key, err := row(*change); err == nil {
				out[key] = true
			}
		}
		if err != nil || len(page) == 0 {
			return out, err
		}
	}
}
