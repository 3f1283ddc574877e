package totals

import (
	"cmp"
	"context"
	"hash/fnv"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// Total is a merchant's net revenue for one day in one currency.
type Total struct {
	MerchantID string `json:"-"`
	// Day is a date in the merchant's time zone, such as 2026-12-22.
	Day      string `json:"day"`
	Currency string `json:"currency"`
	// Total is the sum of payments and adjustments (such as disputes) minus refunds, in minor currency
	// units.
	Total int64 `json:"total"`
	// Count is the number of payments, refunds and adjustments (such as disputes) summed in Total.
	Count int64 `json:"count"`
	// Recounting is set by [Job.Days] while the values are unknown, because the time zone has changed.
	Recounting bool `json:"recounting,omitempty"`
}

var tables = stream.NewTables("totals", totalColumns)

func totalColumns(t *Total, c *store.Columns) {
	store.Text(c, "merchant", &t.MerchantID)
	store.Text(c, "day", &t.Day)
	store.Text(c, "currency", &t.Currency)
	c.Key()
	c.Changes()
	store.Int(c, "total", &t.Total)
	store.Int(c, "count", &t.Count)
}

// Program returns the stream program that sums merchants' credits and debits by merchant, day and
// currency. zone returns a merchant's time zone.
func Program(zone func(merchantID string) *time.Location) stream.Program[Total, ledger.Change] {
	return stream.Program[Total, ledger.Change]{
		Tables: tables,
		Row: func(c ledger.Change) (Total, error) {
			merchant, ok := payments.MerchantOf(c.Account)
			if !ok || strings.HasPrefix(c.Ref, payments.RefOpening) {
				return Total{}, stream.ErrIgnored
			}
			day := c.At.In(zone(merchant)).Format(time.DateOnly)
			return Total{MerchantID: merchant, Day: day, Currency: c.Currency}, nil
		},
		Step: func(t Total, c ledger.Change) Total {
			t.Total += c.Amount
			t.Count++
			return t
		},
		Fingerprint: func(c ledger.Change) uint32 {
			h := fnv.New32a()
			_, _ = h.Write(strconv.AppendInt([]byte(c.Account+" "+c.Currency+" "), c.Amount, 10))
			return h.Sum32()
		},
	}
}

// ledgerSource is the input of the job that sums each merchant's daily totals. It reads
// from a [ledger.Feed] the credits and debits that are not in the totals yet.
type ledgerSource struct{ *ledger.Feed }

// Seek implements [stream.Source]: it restarts at the oldest posting in the [ledger.Feed] and
// ignores the given position. That is safe because a posting that is already in the saved daily
// totals has either been deleted from the feed or is recognized as a duplicate by its Ref.
func (s ledgerSource) Seek(context.Context, stream.Position) error {
	s.Restart()
	return nil
}

// Read implements [stream.Source]: it returns up to limit merchant postings from the [ledger.Feed].
// The position is always empty, because Seek does not use it.
func (s ledgerSource) Read(ctx context.Context, limit int) ([]stream.Event[ledger.Change], stream.Position, error) {
	list, err := s.Feed.Read(ctx, limit)
	out := make([]stream.Event[ledger.Change], len(list))
	for i, c := range list {
		out[i] = stream.Event[ledger.Change]{ID: c.Ref, At: c.At, Data: *c}
	}
	return out, "", err
}

// Confirm implements [stream.Source]: it deletes the postings that Read has returned from the
// [ledger.Feed], so that they are not delivered again.
func (s ledgerSource) Confirm(ctx context.Context, _ stream.Position) error {
	return s.Feed.Confirm(ctx)
}

// Tables returns the schemas of the package's tables.
func Tables() []*store.Schema {
	return append(tables.Schemas(), recounts.Schema, zones.Schema, corrections.Schema)
}

// Location returns the time zone in which a merchant's days begin and end.
func (j *Job) Location(merchant string) *time.Location { return j.config.TimeZone(merchant) }

// Days returns a merchant's totals for the dates from first to last, inclusive, ordered by day and
// currency. Days without postings are omitted.
func (j *Job) Days(ctx context.Context, merchant string, first, last time.Time) ([]Total, error) {
	// A scan starts after the given key, so begin at the day before first.
	before, until := first.AddDate(0, 0, -1).Format(time.DateOnly), last.Format(time.DateOnly)
	prefix := []store.Value{store.S(merchant)}

	list := []Total{}
	err := tables.Each(ctx, j.db, JobName, prefix, append(prefix, store.S(before)), func(t Total) bool {
		if t.Day > until {
			return false
		}
		list = append(list, t)
		return true
	})
	if err != nil {
		return nil, err
	}
	list, err = j.fillFromPreviousJob(ctx, list, merchant, before, until)
	if err != nil {
		return nil, err
	}

	if j.config.External {
		list, err = j.applyCorrections(ctx, list, merchant, before, until)
	} else {
		err = j.markRecounting(ctx, merchant, list)
	}

	// A change of the time zone can leave a day empty.
	return slices.DeleteFunc(list, func(t Total) bool { return t.Count == 0 }), err
}

// search returns the position of t's day and currency in a merchant's sorted totals.
func search(list []Total, t Total) (i int, found bool) {
	return slices.BinarySearchFunc(list, t, func(a, b Total) int {
		return cmp.Or(strings.Compare(a.Day, b.Day), strings.Compare(a.Currency, b.Currency))
	})
}

// put inserts t into a merchant's sorted totals, or replaces the entry for its day and currency.
func put(list []Total, t Total) []Total {
	i, found := search(list, t)
	if !found {
		return slices.Insert(list, i, t)
	}
	list[i] = t
	return list
}
