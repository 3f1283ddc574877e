package sim

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/totals"
	"github.com/retryproof/retryproof/store"
)

// Totals configures faults specific to the job that computes merchants' daily totals.
type Totals struct {
	// Zones changes the time zone in which the daily totals job splits days at each restart, as a
	// new version of the job might.
	Zones bool
	// Redeliver makes the daily totals job receive old ledger changes again after each restart.
	Redeliver bool
	// Downtime is the extra time that the daily totals job stays down after a crash.
	Downtime time.Duration
	// LateOrders delays each buyer's last order by three hours, and then restarts the daily totals
	// job.
	LateOrders bool
}

// zones are the time zones between which the daily totals job alternates if Totals.Zones is set.
// The simulation's start time, [Epoch], falls on a different date in each, so switching moves
// payments to another day.
var zones = []*time.Location{time.UTC, time.FixedZone("an hour west", -3600)}

// drawTotals randomly chooses the faults of the daily totals job.
func (p *Plan) drawTotals(r dice) {
	p.Totals = Totals{Zones: r.oneIn(4)}

	// The two faults are exclusive because late changes are recounted in the current time zone.
	p.Totals.Redeliver = !p.Totals.Zones && r.oneIn(4)
}

// configureTotals applies Options.Totals to a new process of the totals job.
func (w *World) configureTotals(n *Node, deps *payments.Deps, config *app.Config) {
	if w.options.Totals.Redeliver {
		deps.DB = &redeliveringDB{DB: deps.DB, w: w}
	}
	if w.options.Totals.Zones {
		// After a change of time zone, the job would recount its totals, which would also repair the
		// mistakes that the simulation looks for. So drop the writes that request a recount.
		deps.DB = RowFilter{Write: func(_ string, writes []store.Write) []store.Write {
			return slices.DeleteFunc(writes, func(w store.Write) bool { return w.Key.Table == recountsTable })
		}}.Wrap(deps.DB)
		zone := zones[n.starts%2]
		config.Totals.TimeZone = func(string) *time.Location { return zone }
	}
	w.wakeTotals()
}

// redeliveringDB simulates redelivery to the daily totals job: the first batch of ledger changes
// that a process lists also contains every change that was read before.
type redeliveringDB struct {
	store.DB
	w           *World
	redelivered bool
}

// List remembers every ledger change that it returns. The first time that this process lists the
// changes, it adds all earlier ones, in key order.
func (d *redeliveringDB) List(ctx context.Context, l store.List) ([]store.Row, error) {
	rows, err := d.DB.List(ctx, l)
	if err != nil || l.Table != changesTable {
		return rows, err
	}

	d.w.seenChanges = append(d.w.seenChanges, rows...)
	if d.redelivered {
		return rows, nil
	}
	d.redelivered = true

	rows = slices.Clone(d.w.seenChanges)
	slices.SortFunc(rows, func(a, b store.Row) int { return store.CompareKeys(l.Table.Of(a), l.Table.Of(b)) })
	return slices.CompactFunc(rows, slices.Equal), nil
}

// wakeTotals keeps the daily totals job polling long enough to read new ledger postings and include
// them in a checkpoint.
func (w *World) wakeTotals() {
	w.backlog.totalsUntil = w.now + 30*time.Second
	w.wakeRole("totals")
}

var totalsTables = totals.Program(func(string) *time.Location { return time.UTC }).Tables

// lateOrder is how long each buyer with several orders waits before its last one if
// Totals.LateOrders is set.
const lateOrder = 3 * time.Hour

// restartTotals schedules a restart of the daily totals job for 30 minutes after the buyers place
// their delayed orders (see Totals.LateOrders). To keep the simulation running until 20 minutes
// after the restart, it counts itself in *left, the number of active clients.
func (w *World) restartTotals(left *int) {
	*left++
	w.After(lateOrder+30*time.Minute, func() {
		w.Reboot(w.Node("totals-1"))
		w.After(20*time.Minute, func() { *left-- })
	})
}

// wrongTotal returns the first merchant whose daily totals do not sum to its balance, or "".
func (w *World) wrongTotal() (merchant string, got, want int64) {
	sums := map[string]int64{}
	err := totalsTables.Each(background, w.home, totals.JobName, nil, nil, func(t totals.Total) bool {
		sums[t.MerchantID] += t.Total
		return true
	})
	for _, merchant := range []string{"m1", "m2"} {
		balance, balanceErr := payments.NewReader(w.home).Balance(background, payments.MerchantAccount(merchant), "USD")
		if err != nil || balanceErr != nil || sums[merchant] != balance {
			return merchant, sums[merchant], balance
		}
	}
	return "", 0, 0
}
