package payments

import (
	"cmp"
	"context"
	"hash/fnv"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/queue"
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
}

var totals = stream.NewTables("totals", totalColumns)

func totalColumns(t *Total, c *store.Columns) {
	store.Text(c, "merchant", &t.MerchantID)
	store.Text(c, "day", &t.Day)
	store.Text(c, "currency", &t.Currency)
	c.Key()
	c.Changes()
	store.Int(c, "total", &t.Total)
	store.Int(c, "count", &t.Count)
}

// TotalsJob is the job name under which the merchants' daily totals are stored, whether this
// service or an external program computes them.
const TotalsJob = "totals"

// Movement is an input of the job that sums daily totals: a merchant's credit or debit, given
// either as a ledger posting or as an event from a log such as a Kafka topic.
type Movement struct {
	ledger.Posting
	At time.Time
	// Message, if set, is a queue message that has yet to be decoded into the fields Posting and At.
	Message *queue.Message `json:",omitempty"`
}

// MovementOf converts a message from a log, such as a Kafka topic, to an input of the job that sums
// daily totals. A message that cannot be decoded is kept raw in Movement.Message, so that a later
// release can process it.
func MovementOf(m queue.Message) stream.Event[Movement] {
	e := Movement{Message: &m}
	if read, err := e.read(); err == nil {
		e = read
	}
	return stream.Event[Movement]{ID: m.ID, At: e.At, Data: e}
}

func (m Movement) read() (Movement, error) {
	if m.Message == nil {
		return m, nil
	}
	sign := eventSigns[m.Message.Type]
	if sign == 0 {
		return m, stream.ErrIgnored
	}

	var e eventBody
	if err := readEvent(m.Message.Body, &e, &e.MerchantID, &e.Currency); err != nil {
		return m, err
	}

	_, id, _ := retryproof.CutInstallation(m.Message.ID)
	posting := ledger.Posting{
		Account:  MerchantAccount(e.MerchantID),
		Currency: e.Currency,
		Amount:   sign * e.Amount,
		Ref:      cmp.Or(id, m.Message.ID),
	}
	return Movement{Posting: posting, At: e.At}, nil
}

// TotalsProgram returns the stream program that sums merchants' credits and debits by merchant, day
// and currency. zone returns a merchant's time zone.
func TotalsProgram(zone func(merchantID string) *time.Location) stream.Program[Total, Movement] {
	return stream.Program[Total, Movement]{
		Tables: totals,
		Row: func(m Movement) (Total, error) {
			m, err := m.read()
			merchant, ok := strings.CutPrefix(m.Account, accountMerchant)
			if err == nil && (!ok || strings.HasPrefix(m.Ref, refOpening)) {
				err = stream.ErrIgnored
			}
			if err != nil {
				return Total{}, err
			}
			return Total{MerchantID: merchant, Day: m.At.In(zone(merchant)).Format(time.DateOnly), Currency: m.Currency}, nil
		},
		Step: func(t Total, m Movement) Total {
			m, _ = m.read()
			t.Total += m.Amount
			t.Count++
			return t
		},
		Fingerprint: func(m Movement) uint32 {
			h := fnv.New32a()
			_, _ = h.Write(strconv.AppendInt([]byte(m.Account+" "+m.Currency+" "), m.Amount, 10))
			return h.Sum32()
		},
	}
}

// ledgerSource is the default input of the job that sums each merchant's daily totals. It reads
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
func (s ledgerSource) Read(ctx context.Context, limit int) ([]stream.Event[Movement], stream.Position, error) {
	list, err := s.Feed.Read(ctx, limit)
	out := make([]stream.Event[Movement], len(list))
	for i, c := range list {
		out[i] = stream.Event[Movement]{ID: c.Ref, At: c.At, Data: Movement{Posting: c.Posting, At: c.At}}
	}
	return out, "", err
}

// Confirm implements [stream.Source]: it deletes the postings that Read has returned from the
// [ledger.Feed], so that they are not delivered again.
func (s ledgerSource) Confirm(ctx context.Context, _ stream.Position) error {
	return s.Feed.Confirm(ctx)
}

func (s *System) initTotals() (err error) {
	db := s.deps.DB
	source := s.deps.Movements
	if source == nil {
		source = ledgerSource{ledger.NewFeed(db)}
	}

	// A source that deletes postings from the ledger's feed may do so only if the job's last
	// checkpoint is in the database.
	if feed, ok := source.(interface{ SetFence(func(*store.Tx) error) }); ok {
		feed.SetFence(func(tx *store.Tx) error { return s.totals.Fence(tx) })
	}

	s.totals, err = stream.New(db, source, TotalsProgram(s.config.TimeZone), stream.Config{
		Job:           TotalsJob,
		SingleProcess: s.config.Alone,
		Clock:         s.deps.Clock,
		Rand:          s.deps.Rand,
		Observe: func(what, id string) {
			s.deps.Metrics.Add("retryproof_totals_events_total", 1, "result", what)
			if what != stream.ObservedDuplicate {
				s.deps.Logger.Warn("ledger posting was left out of the merchant's daily totals; "+
					"it will be added when that day's totals are checked against the ledger",
					"posting", id, "reason", what)
			}
		},
	})
	return err
}

// TotalsOnce adds one batch of new ledger postings to the merchants' daily totals, and checks the
// totals against the ledger if a check is due. With Config.ExternalTotals, another program adds the
// postings instead.
func (s *System) TotalsOnce(ctx context.Context) (int, error) {
	run := s.totals.RunOnce
	if s.config.ExternalTotals {
		run = s.followExternal
	}
	n, err := run(ctx)
	if err == nil {
		err = s.recountDue(ctx)
	}
	return n, err
}

// maxDays limits the date range of one request for a merchant's daily totals.
const maxDays = 366

// showTotals serves GET /merchants/{id}/totals.
func (s *System) showTotals(r *http.Request) (any, error) {
	merchant := r.PathValue("id")
	if err := s.forMerchant(r, merchant); err != nil {
		return nil, err
	}

	zone := s.config.TimeZone(merchant)
	today := s.deps.Clock.Now().In(zone)
	from, to, err := readDays(r, today)
	if err != nil {
		return nil, err
	}

	list := []Total{}
	before, last := from.AddDate(0, 0, -1).Format(time.DateOnly), to.Format(time.DateOnly)
	prefix := []store.Value{store.S(merchant)}
	err = totals.Each(r.Context(), s.deps.DB, TotalsJob, prefix, append(prefix, store.S(before)), func(t Total) bool {
		if t.Day > last {
			return false
		}
		list = append(list, t)
		return true
	})
	if err == nil && s.config.ExternalTotals {
		list, err = s.applyCorrections(r.Context(), list, merchant, before, last)
	}

	// A change of the time zone can leave a day empty.
	list = slices.DeleteFunc(list, func(t Total) bool { return t.Count == 0 })

	return map[string]any{
		"merchant_id": merchant,
		"time_zone":   zone.String(),
		"today":       today.Format(time.DateOnly),
		"totals":      list,
	}, err
}

// readDays parses the inclusive from and to query parameters. They default to the last 30 days.
func readDays(r *http.Request, today time.Time) (from, to time.Time, err error) {
	day := func(name, fallback string) (d time.Time) {
		text := cmp.Or(r.URL.Query().Get(name), fallback)
		d, wrong := time.Parse(time.DateOnly, text)
		if wrong != nil && err == nil {
			err = invalid(name + " must be a date such as 2026-12-22")
		}
		return d
	}
	to = day("to", today.Format(time.DateOnly))
	from = day("from", to.AddDate(0, 0, -29).Format(time.DateOnly))
	if days := to.Sub(from).Hours()/24 + 1; err == nil && (days < 1 || days > maxDays) {
		err = invalid("the date range given by from and to must cover 1 to " + strconv.Itoa(maxDays) + " days")
	}
	return from, to, err
}
