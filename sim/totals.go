package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// Totals is what a world does to the job of the merchants' totals, beside what happens to every node. The
// zero value is nothing.
type Totals struct {
	// Zones lets the days begin elsewhere after each restart, as another version of the job may count
	// elsewhere.
	Zones bool
	// Older lets the change stream begin with changes that it has given before, after each restart.
	Older bool
	// Away is how long the node is away after a crash, beside the usual. Defaults to 0.
	Away time.Duration
	// LateOrders lets buyers pay once more hours later, and the node restart then.
	LateOrders bool
}

// zones are the merchants' time zones in the odd and the even lives of the job. The worlds begin at
// midnight in UTC.
var zones = []*time.Location{time.UTC, time.FixedZone("an hour west", -3600)}

func (p *Plan) drawTotals(r *rand.Rand) {
	p.Totals = Totals{Zones: r.IntN(4) == 0}
	p.Totals.Older = !p.Totals.Zones && r.IntN(4) == 0 // what is late is counted anew, by the days of today
}

// totalsSeam is the totals' database as their job reaches it.
type totalsSeam struct {
	x  *seam
	db store.DB
	// began says that the first changes were read.
	began *bool
}

// ID is store.DB's.
func (t totalsSeam) ID() retryproof.InstallationID { return t.db.ID() }

// Update is store.DB's. The seam's kind is another than the stores', since a decision that lands late would
// read what the job has in memory by then.
func (t totalsSeam) Update(ctx context.Context, op store.Op) error {
	return t.x.do(ctx, "totals", "totals write", "", func() error { return t.db.Update(background, op) })
}

// Read is store.DB's.
func (t totalsSeam) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	return call(t.x, ctx, "totals", "totals read", "", func() ([]store.Row, error) { return t.db.Read(background, keys...) })
}

// List is store.DB's.
func (t totalsSeam) List(ctx context.Context, l store.List) ([]store.Row, error) {
	return call(t.x, ctx, "totals", "totals list", "", func() ([]store.Row, error) {
		rows, err := t.db.List(background, l)
		if err == nil && l.Table.Name == changesTable {
			rows = t.x.w.giveAgain(l, rows, t.began)
		}
		return rows, err
	})
}

// giveAgain keeps the changes that were given, and puts them before the first ones that a job reads.
func (w *World) giveAgain(l store.List, rows []store.Row, began *bool) []store.Row {
	if !w.options.Totals.Older {
		return rows
	}
	if !*began {
		*began = true
		rows = slices.Concat(w.given, rows)
		slices.SortFunc(rows, func(a, b store.Row) int { return store.CompareKeys(l.Table.Of(a), l.Table.Of(b)) })
		rows = slices.CompactFunc(rows, func(a, b store.Row) bool { return l.Table.Of(a) == l.Table.Of(b) })
	}
	for _, r := range rows {
		if !slices.ContainsFunc(w.given, func(g store.Row) bool { return l.Table.Of(g) == l.Table.Of(r) }) {
			w.given = append(w.given, r)
		}
	}
	return rows
}

// totalsOf puts the seam, and a twin, between a life of the totals' job and its database.
func (w *World) totalsOf(x *seam, below store.DB) store.DB {
	for _, t := range w.options.Mutants {
		if t.Totals == nil {
			continue
		}
		if w.naive == nil {
			w.naive = t.Totals(below.(*memory.Store), w.outside.clockNow)
		}
		below = w.naive
	}
	return totalsSeam{x, below, new(bool)}
}

// uncounted: there are postings that the totals lack, until now and some time for a checkpoint.
func (w *World) uncounted() {
	w.countUntil = w.now + 30*time.Second
	w.stir("totals")
}

var totalsTables = payments.TotalsProgram(func(string) *time.Location { return time.UTC }).Tables

// lateOrder is how long buyers wait before their last order where there are late ones.
const lateOrder = 3 * time.Hour

// restartTotals starts the totals' job anew when the late orders are counted; the run lasts until then.
func (w *World) restartTotals(left *int) {
	*left++
	w.After(lateOrder+30*time.Minute, func() {
		w.Reboot(w.Node("totals-1"))
		w.After(20*time.Minute, func() { *left-- })
	})
}

// wrongTotal compares what the totals of all days come to with the merchants' accounts, and gives the first
// merchant that differs; "" when they agree.
func (w *World) wrongTotal() (merchant string, got, want int64) {
	sums := map[string]int64{}
	err := totalsTables.Each(background, w.stores.Totals, payments.TotalsJob, nil, nil, func(t payments.Total) bool {
		sums[t.MerchantID] += t.Total
		return true
	})
	for _, merchant := range []string{"m1", "m2"} {
		balance, balanceErr := w.stores.Ledger.Balance(background, payments.MerchantAccount(merchant), "USD")
		if err != nil || balanceErr != nil || sums[merchant] != balance {
			return merchant, sums[merchant], balance
		}
	}
	return "", 0, 0
}
