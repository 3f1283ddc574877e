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

// Recount is the result of the latest daily check of the totals against the ledger.
type Recount struct {
	// Compared is the number of totals that were checked for Day, a date such as 2026-12-22.
	Compared int    `json:"compared"`
	Day      string `json:"day"`
	// Differences is the number of totals that were wrong.
	Differences int       `json:"differences"`
	FinishedAt  time.Time `json:"finished_at"`

	job string
}

var recounts = store.NewTable("totals_recounts", func(r *Recount, c *store.Columns) {
	store.Text(c, "job", &r.job)
	c.Key()
	c.Changes()
	store.Text(c, "day", &r.Day)
	c.Time("finished_at", &r.FinishedAt)
	store.Int(c, "compared", &r.Compared)
	store.Int(c, "differences", &r.Differences)
})

// correctionsPerCheckpoint is the most daily totals of merchants that are corrected in one
// transaction (a checkpoint). DynamoDB allows only 100 rows per transaction.
const correctionsPerCheckpoint = 50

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

// recountKey returns the key of the row that stores the last day whose merchant totals were checked
// against the ledger. A separate row is used while an external job computes the totals
// (Config.External), so that after a switch back, the check resumes where it left off.
func (j *Job) recountKey() string {
	if j.config.External {
		return JobName + " external"
	}
	return JobName
}

// recountInterval returns how often to look for merchants' daily totals to check against the
// ledger. It is shorter if an external job computes the totals (Config.External), because a
// corrected total then overrides the job's and is updated only by the next check.
func (j *Job) recountInterval() time.Duration {
	if j.config.External {
		return 10 * time.Second
	}
	return time.Minute
}

// recountDue checks the merchants' daily totals against the ledger, at most once per
// recountInterval. It covers the next unchecked day that has ended, days that received late
// postings, and days that were explicitly scheduled for a recheck. It does nothing unless this
// process or an external job maintains the totals.
func (j *Job) recountDue(ctx context.Context) error {
	now := j.clock.Now()
	if now.Sub(j.recountedAt) < j.recountInterval() || !j.stream.Running() && !j.config.External {
		return nil
	}
	j.recountedAt = now
	if err := j.recountStale(ctx); err != nil {
		return err
	}

	ended := now.Add(-dayEnds).Format(time.DateOnly)
	last, err := recounts.Find(ctx, j.db, store.S(j.recountKey()))
	if err != nil {
		return err
	}
	day := ended
	if last != nil {
		d, _ := time.Parse(time.DateOnly, last.Day)
		day = d.AddDate(0, 0, 1).Format(time.DateOnly)
	}

	waiting, err := j.stream.Recounts(ctx, 100)
	if err != nil || day > ended && len(waiting) == 0 {
		return err
	}
	if changed, err := j.syncZones(ctx); err != nil || changed {
		return err
	}

	if day <= ended {
		compared, wrong, err := j.Recount(ctx, day)
		if err != nil {
			return err
		}
		err = j.db.Update(ctx, store.Op{Name: "totals.recount", Now: now, Decide: func(tx *store.Tx) error {
			// Do not advance if another process has rewound the recount.
			current := recounts.Get(tx, store.S(j.recountKey()))
			if current == nil || last != nil && current.Day == last.Day {
				recounts.Put(tx, &Recount{compared, day, len(wrong), now, j.recountKey()})
			}
			return nil
		}})
		if err != nil {
			return err
		}
	}

	days := map[string]bool{}
	for _, t := range waiting {
		if !days[t.Day] && err == nil {
			days[t.Day] = true
			_, _, err = j.Recount(ctx, t.Day)
		}
	}
	return err
}

// merchantZone is the time zone in which a merchant's daily totals were last checked against the
// ledger.
type merchantZone struct{ merchant, zone string }

var zones = store.NewTable("totals_zones", func(z *merchantZone, c *store.Columns) {
	store.Text(c, "merchant", &z.merchant)
	c.Key()
	c.Changes()
	store.Text(c, "zone", &z.zone)
})

// syncZones stores each merchant's configured time zone, which defines the days of its daily
// totals, and reports whether any zone differs from the one stored earlier.
func (j *Job) syncZones(ctx context.Context) (changed bool, err error) {
	if j.config.External { // the job has its own time zones
		return false, nil
	}

	db, known := j.db, map[string]string{}
	err = zones.Each(ctx, db, store.List{}, func(z *merchantZone) bool {
		known[z.merchant] = z.zone
		return true
	})
	if err != nil {
		return false, err
	}

	var failed error
	err = ledger.EachBalance(ctx, db, func(p ledger.Posting) {
		merchant, _ := payments.MerchantOf(p.Account)
		was, recorded := known[merchant]
		if zone := j.config.TimeZone(merchant).String(); failed == nil && (!recorded || zone != was) {
			known[merchant], changed = zone, changed || recorded
			failed = j.saveZone(ctx, merchantZone{merchant, zone}, recorded)
		}
		if failed == nil {
			failed = j.stream.Save(ctx) // renews the job's lease
		}
	})
	return changed, errors.Join(err, failed)
}

// saveZone stores a merchant's time zone. A new zone moves ledger postings between days, so if
// changed is set, the same transaction also schedules all of the merchant's daily totals to be
// recomputed.
func (j *Job) saveZone(ctx context.Context, z merchantZone, changed bool) error {
	db, back := j.db, ""
	err := tables.Each(ctx, db, JobName, []store.Value{store.S(z.merchant)}, nil, func(first Total) bool {
		day, _ := time.Parse(time.DateOnly, first.Day)
		back = day.AddDate(0, 0, -3).Format(time.DateOnly) // a posting moves by two days at most
		return false
	})
	if err != nil {
		return err
	}

	return db.Update(ctx, store.Op{Name: "totals.zone", Now: j.clock.Now(), Decide: func(tx *store.Tx) error {
		if last := recounts.Get(tx, store.S(JobName)); changed && back != "" && last != nil && back < last.Day {
			last.Day = back
			recounts.Put(tx, last)
		}
		zones.Put(tx, &z)
		return nil
	}})
}

// Recount compares the merchants' totals for a day, such as "2026-12-22", with the sums of
// their ledger postings. It returns the number of totals compared and those that differ. It
// corrects them if this process runs the job that maintains the totals, or if an external job does
// (Config.External). It skips totals that this service is still adding postings to. It must
// not run concurrently with [Job.RunOnce].
func (j *Job) Recount(ctx context.Context, day string) (compared int, wrong []WrongTotal, err error) {
	result, err := j.recount(ctx, day)
	if err == nil && len(result.wrong) > 0 && !dayHasEnded(day, j.clock.Now()) {
		err = j.MarkMissed(ctx, j.clock.Now()) // keeps the corrections up to date
	}
	return result.compared, result.wrong, err
}

type recountResult struct {
	compared, skipped int
	wrong             []WrongTotal
}

func (j *Job) recount(ctx context.Context, day string) (result recountResult, err error) {
	if err := j.stream.Save(ctx); err != nil {
		return result, err
	}
	sums, err := j.sumOfDay(ctx, day)
	if err != nil {
		return result, err
	}

	// Read the feed after the sums: each summed posting is then in the totals or still in the feed.
	changing, err := j.changing(ctx)
	if err != nil {
		return result, err
	}
	keys := slices.SortedFunc(maps.Keys(sums), func(a, b Total) int {
		return cmp.Or(strings.Compare(a.MerchantID, b.MerchantID), strings.Compare(a.Currency, b.Currency))
	})
	keys = slices.DeleteFunc(keys, func(key Total) bool { return changing[key] })
	result.compared, result.skipped = len(keys), len(sums)-len(keys)

	for batch := range slices.Chunk(keys, correctionsPerCheckpoint) {
		shown, err := tables.Get(ctx, j.db, JobName, batch)
		if err != nil {
			return result, err
		}

		journal := conv.Each(batch, func(key Total) Total { return sums[key] })
		for i, t := range journal {
			if t != shown[i] {
				result.wrong = append(result.wrong, WrongTotal{shown[i], t.Total, t.Count})
			}
		}
		if err := j.correct(ctx, journal, shown); err != nil {
			return result, err
		}
	}

	// On an open day, an external job is often merely a few seconds behind.
	if !j.config.External || dayHasEnded(day, j.clock.Now()) {
		j.reportWrong(result.wrong)
	}
	return result, nil
}

func (j *Job) correct(ctx context.Context, journal, shown []Total) error {
	if j.config.External {
		return j.correctExternal(ctx, journal, shown)
	}
	if err := j.stream.Correct(ctx, journal); err != nil {
		return err
	}
	return j.stream.Save(ctx) // or a crash could undo the correction of a finished day
}

func (j *Job) reportWrong(wrong []WrongTotal) {
	for _, w := range wrong {
		j.metrics.Add("retryproof_totals_differences_total", 1)
		j.log.Warn("merchant's daily total differed from the sum of that day's ledger postings",
			"merchant", w.MerchantID, "day", w.Day, "currency", w.Currency,
			"total", w.Total.Total, "ledger", w.Ledger)
	}
}

// sumOfDay sums each merchant's postings for a day. Merchants without postings get a zero total.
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
			if sums[key] == (Total{}) {
				sums[key] = key
			}
			sums[key] = count.Step(sums[key], m)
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
	for waiting := (ledgerSource{ledger.NewFeed(j.db)}); ; {
		page, _, err := waiting.Read(ctx, feedPage)
		for _, e := range page {
			if key, err := row(e.Data); err == nil {
				out[key] = true
			}
		}
		if err != nil || len(page) == 0 {
			return out, err
		}
	}
}
