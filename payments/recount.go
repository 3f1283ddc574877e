package payments

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// recount is the last daily comparison of the totals with the ledger.
type recount struct {
	job, day        string
	at              time.Time
	compared, wrong int
}

var recounts = store.NewTable("totals_recounts", func(r *recount, c *store.Columns) {
	store.Text(c, "job", &r.job)
	c.Key()
	c.Changes()
	store.Text(c, "day", &r.day)
	c.Time("finished_at", &r.at)
	store.Int(c, "compared", &r.compared)
	store.Int(c, "differences", &r.wrong)
})

// atOnce bounds the corrections of one checkpoint, which DynamoDB writes with at most 100 rows.
const atOnce = 50

// WrongTotal is a total that is not what the ledger has.
type WrongTotal struct {
	Total
	// Ledger is what the postings of the day come to, and LedgerCount how many they are.
	Ledger      int64 `json:"ledger"`
	LedgerCount int64 `json:"ledger_count"`
}

// A day has ended everywhere dayEnds after it began in UTC, with two hours for what comes late.
const (
	dayEnds  = 38 * time.Hour
	dayFirst = 14 * time.Hour // how much earlier it begins where it does first
)

// recounter is under what name the comparisons are kept. Those of totals that are computed elsewhere are others: when the
// system computes them again, it begins with its own last checkpoint, and corrects the days since.
func (s *System) recounter() string {
	if s.config.ExternalTotals {
		return TotalsJob + " elsewhere"
	}
	return TotalsJob
}

// recountDue compares the next day that has ended, and the days of what came too late, once a minute.
func (s *System) recountDue(ctx context.Context) error {
	now := s.deps.Clock.Now()
	if now.Sub(s.recountedAt) < time.Minute || !s.totals.Running() && !s.config.ExternalTotals {
		return nil
	}
	s.recountedAt = now
	ended := now.Add(-dayEnds).Format(time.DateOnly)
	last, err := recounts.Find(ctx, s.deps.Store.Totals, store.S(s.recounter()))
	if err != nil {
		return err
	}
	day := ended
	if last != nil {
		d, _ := time.Parse(time.DateOnly, last.day)
		day = d.AddDate(0, 0, 1).Format(time.DateOnly)
	}
	waiting, err := s.totals.Recounts(ctx, 100)
	if err != nil || day > ended && len(waiting) == 0 {
		return err
	}
	if moved, err := s.followZones(ctx); err != nil || moved {
		return err
	}
	if day <= ended {
		compared, wrong, err := s.RecountTotals(ctx, day)
		if err != nil {
			return err
		}
		err = s.deps.Store.Totals.Update(ctx, store.Op{Now: now, Decide: func(tx *store.Tx) error {
			if has := recounts.Get(tx, store.S(s.recounter())); has == nil || last != nil && has.day == last.day { // else another process has set it back
				recounts.Put(tx, &recount{s.recounter(), day, now, compared, len(wrong)})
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
			_, _, err = s.RecountTotals(ctx, t.Day)
		}
	}
	return err
}

// countedIn is the time zone in which a merchant's days were compared.
type countedIn struct{ merchant, zone string }

var zones = store.NewTable("totals_zones", func(z *countedIn, c *store.Columns) {
	store.Text(c, "merchant", &z.merchant)
	c.Key()
	c.Changes()
	store.Text(c, "zone", &z.zone)
})

// followZones notes each merchant's time zone before days are compared in it, and reports whether one has changed.
func (s *System) followZones(ctx context.Context) (moved bool, err error) {
	if s.config.ExternalTotals { // nothing would be corrected
		return false, nil
	}
	db, known := s.deps.Store.Totals, map[string]string{}
	if err := zones.Each(ctx, db, store.List{}, func(z *countedIn) bool { known[z.merchant] = z.zone; return true }); err != nil {
		return false, err
	}
	var failed error
	err = ledger.EachBalance(ctx, db, func(p ledger.Posting) {
		merchant := strings.TrimPrefix(p.Account, accountMerchant)
		was, noted := known[merchant]
		if zone := s.config.TimeZone(merchant).String(); failed == nil && (!noted || zone != was) {
			known[merchant], moved = zone, moved || noted
			failed = s.noteZone(ctx, countedIn{merchant, zone}, noted)
		}
		if failed == nil {
			failed = s.totals.Save(ctx) // keeps the job's lease
		}
	})
	return moved, errors.Join(err, failed)
}

// noteZone keeps a merchant's zone. Days of two zones overlap or leave a gap, so a change sets the comparison back,
// in the same transaction, to before the merchant's first day: all their days are counted anew.
func (s *System) noteZone(ctx context.Context, z countedIn, changed bool) error {
	db, back := s.deps.Store.Totals, ""
	err := totals.Each(ctx, db, TotalsJob, []store.Value{store.S(z.merchant)}, nil, func(first Total) bool {
		day, _ := time.Parse(time.DateOnly, first.Day)
		back = day.AddDate(0, 0, -3).Format(time.DateOnly) // a posting moves by two days at most
		return false
	})
	if err != nil {
		return err
	}
	return db.Update(ctx, store.Op{Now: s.deps.Clock.Now(), Decide: func(tx *store.Tx) error {
		if last := recounts.Get(tx, store.S(TotalsJob)); changed && back != "" && last != nil && back < last.day {
			last.day = back
			recounts.Put(tx, last)
		}
		zones.Put(tx, &z)
		return nil
	}})
}

// RecountTotals compares the totals of a day with the ledger's postings, and returns how many there are and those
// that differ. Where this process computes the totals they are corrected. It leaves out those that are changing.
// It must not run beside TotalsOnce.
func (s *System) RecountTotals(ctx context.Context, day string) (compared int, wrong []WrongTotal, err error) {
	if err := s.totals.Save(ctx); err != nil {
		return 0, nil, err
	}
	sums, err := s.sumOfDay(ctx, day)
	if err != nil {
		return 0, nil, err
	}
	changing, err := s.changing(ctx) // after the sums: what came before it is in both, or waits
	if err != nil {
		return 0, nil, err
	}
	keys := slices.SortedFunc(maps.Keys(sums), func(a, b Total) int {
		return cmp.Or(strings.Compare(a.MerchantID, b.MerchantID), strings.Compare(a.Currency, b.Currency))
	})
	keys = slices.DeleteFunc(keys, func(key Total) bool { return changing[key] })
	for part := range slices.Chunk(keys, pageOfRecords) {
		shown, err := totals.Get(ctx, s.deps.Store.Totals, TotalsJob, part)
		if err != nil {
			return 0, nil, err
		}
		ours := make([]Total, len(part))
		for i, key := range part {
			if ours[i] = sums[key]; ours[i] != shown[i] {
				wrong = append(wrong, WrongTotal{shown[i], ours[i].Total, ours[i].Count})
			}
		}
		for few := range slices.Chunk(ours, atOnce) {
			err := s.totals.Correct(ctx, few)
			if err == nil { // or a crash would undo it after the day was noted as compared
				err = s.totals.Save(ctx)
			}
			if err != nil {
				return 0, nil, err
			}
		}
	}
	for _, w := range wrong {
		s.deps.Metrics.Add("retryproof_totals_differences_total", 1)
		s.deps.Log.Warn("a total was not what the ledger has", "merchant", w.MerchantID, "day", w.Day, "currency", w.Currency, "total", w.Total.Total, "ledger", w.Ledger)
	}
	return len(keys), wrong, nil
}

// sumOfDay adds up the postings of each merchant, also of those who have none that day.
func (s *System) sumOfDay(ctx context.Context, day string) (map[Total]Total, error) {
	begins, err := time.Parse(time.DateOnly, day)
	if err != nil {
		return nil, invalid("a day is a date such as 2026-12-22")
	}
	sums, count := map[Total]Total{}, TotalsProgram(s.config.TimeZone)
	var lost error
	keep := func() { // a day may take longer to read than the job's lease
		if lost == nil {
			lost = s.totals.Save(ctx)
		}
	}
	err = ledger.EachBalance(ctx, s.deps.Store.Totals, func(p ledger.Posting) {
		merchant, _ := strings.CutPrefix(p.Account, accountMerchant)
		key := Total{MerchantID: merchant, Day: day, Currency: p.Currency}
		sums[key] = key
		keep()
	})
	if err != nil {
		return nil, err
	}
	err = ledger.MerchantsBetween(ctx, s.deps.Store.Totals, begins.Add(-dayFirst), begins.Add(dayEnds), func(p ledger.Posting, at time.Time) {
		m := Movement{Posting: p, At: at}
		if key, err := count.Row(m); err == nil && key.Day == day {
			if sums[key] == (Total{}) {
				sums[key] = key
			}
			sums[key] = count.Step(sums[key], m)
		}
		keep()
	})
	return sums, errors.Join(err, lost)
}

// changing are the totals with postings that they do not have yet.
func (s *System) changing(ctx context.Context) (map[Total]bool, error) {
	out, row := map[Total]bool{}, TotalsProgram(s.config.TimeZone).Row
	for waiting := (ledgerSource{ledger.NewFeed(s.deps.Store.Totals)}); ; {
		page, _, err := waiting.Read(ctx, pageOfRecords)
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

// showTotalsJob answers GET /operator/totals.
func (s *System) showTotalsJob(r *http.Request, _ string) (any, error) {
	db := s.deps.Store.Totals
	saved, err := stream.Last(r.Context(), db, TotalsJob)
	if err != nil {
		return nil, err
	}
	last, err := recounts.Find(r.Context(), db, store.S(s.recounter()))
	if err != nil {
		return nil, err
	}
	body := map[string]any{"checkpoint_at": timeOrNil(saved.SavedAt), "newest_posting_at": timeOrNil(saved.Watermark), "last_recount": nil}
	if last != nil {
		body["last_recount"] = map[string]any{"day": last.day, "finished_at": last.at, "compared": last.compared, "differences": last.wrong}
	}
	return body, nil
}

func timeOrNil(t time.Time) any {
	if t.IsZero() {
		return nil
	}
	return t
}
