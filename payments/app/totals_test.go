package app_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// count runs the totals job until it has caught up.
func (w *world) count() {
	w.t.Helper()
	for n := 1; n > 0; {
		var err error
		if n, err = w.system.Totals.RunOnce(w.t.Context()); err != nil {
			w.t.Fatal(err)
		}
	}
}

func (w *world) wantTotals(query, want string) {
	w.t.Helper()
	got := w.getAsOperator("/merchants/m1/totals" + query)
	if got.status != http.StatusOK || got.body != want+"\n" {
		w.t.Errorf("got %d %s, want %s", got.status, got.body, want)
	}
}

// moved posts money for m1 at a time.
func (w *world) moved(ref string, amount int64, at time.Time) {
	w.t.Helper()
	posting := ledger.Posting{Account: payments.MerchantAccount("m1"), Currency: "USD", Amount: amount, Ref: ref}

	err := w.store.Update(w.t.Context(), store.Op{Now: at, Decide: func(tx *store.Tx) error {
		return ledger.Post(tx, "payments:transit", posting, at)
	}})
	if err != nil {
		w.t.Fatal(err)
	}
}

func TestTotals_PaymentsMinusRefunds(t *testing.T) {
	t.Parallel()
	w := newWorld(t, storyConfig)
	first := w.send(request{key: keyK1})
	want(t, first, http.StatusCreated, "")
	want(t, w.send(request{key: "K2", amount: 500, ownOrder: true}), http.StatusCreated, "")
	want(t, w.send(request{key: "back", path: first.header.Get("Location") + "/refunds", body: `{"amount":1000}`}),
		http.StatusCreated, "")
	w.deliver()
	w.count()
	day := w.clock.Now().Format(time.DateOnly)
	w.wantTotals(
		"",
		fmt.Sprintf(
			`{"merchant_id":"m1","time_zone":"UTC","today":%q,"totals":[{"day":%[1]q,"currency":"USD","total":2500,"count":3}]}`,
			day,
		),
	)
	w.wantTotals("?to=2020-01-01", fmt.Sprintf(`{"merchant_id":"m1","time_zone":"UTC","today":%q,"totals":[]}`, day))
	for _, query := range []string{"?from=yesterday", "?from=2026-01-02&to=2026-01-01", "?from=2020-01-01&to=2026-01-01", "?to=2026-02-30"} {
		want(t, w.getAsOperator("/merchants/m1/totals"+query), http.StatusBadRequest, "invalid")
	}

	want(t, w.getAsOperator("/merchants/..%2F/totals"), http.StatusNotFound, "not-found")
	want(t, w.send(request{method: http.MethodGet, path: "/merchants/m1/totals", token: "invalid"}),
		http.StatusUnauthorized, "unauthorized")
}

// The test covers Berlin's two daylight saving changes: days of 23 and 25 hours.
func TestTotals_UseMerchantTimeZone(t *testing.T) {
	t.Parallel()
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}

	w := newWorld(t, storyConfig, func(w *world) { w.config.Totals.TimeZone = func(string) *time.Location { return berlin } })
	for i, at := range []string{
		"2026-03-28T23:00:00Z", "2026-03-29T21:59:59Z", // 0:00 and 23:59:59 on the short day
		"2026-03-29T22:00:00Z",
		"2026-10-24T22:00:00Z", "2026-10-25T22:59:59Z", // on the long one
		"2026-10-25T23:00:00Z",
	} {
		when, _ := time.Parse(time.RFC3339, at)
		w.moved(fmt.Sprint("pay_", i), 1, when)
	}

	w.count()
	row := func(day string, n int) string {
		return fmt.Sprintf(`{"day":%q,"currency":"USD","total":%d,"count":%[2]d}`, day, n)
	}

	today := w.clock.Now().In(berlin).Format(time.DateOnly)
	w.wantTotals(
		"?from=2026-03-01&to=2026-12-31",
		fmt.Sprintf(`{"merchant_id":"m1","time_zone":"Europe/Berlin","today":%q,"totals":[%s,%s,%s,%s]}`,
			today, row("2026-03-29", 2), row("2026-03-30", 1), row("2026-10-25", 2), row("2026-10-26", 1)),
	)
}

func TestRecount_CorrectsLostAndLatePostings(t *testing.T) {
	t.Parallel()
	w := newWorld(t, storyConfig)
	day := time.Date(2027, 1, 5, 12, 0, 0, 0, time.UTC)
	w.clock.Advance(day.Sub(w.clock.Now()))
	w.moved("pay_lost", 5, day)
	if err := store.Empty(t.Context(), w.store, ledger.Tables()[2:]); err != nil {
		t.Fatal(err)
	}

	w.moved("pay_1", 100, day)
	w.count()
	row := `{"merchant_id":"m1","time_zone":"UTC","today":%q,"totals":[{"day":"2027-01-05","currency":"USD","total":%d,"count":%d}]}`
	w.wantTotals("", fmt.Sprintf(row, "2027-01-05", 100, 1))
	result, err := w.system.Totals.Recount(t.Context(), "2027-01-05")
	if wrong := result.Wrong; err != nil || len(wrong) != 1 || wrong[0].Total.Total != 100 || wrong[0].Ledger != 105 {
		t.Errorf("got %+v, %v, want one total of 100 that is 105", wrong, err)
	}

	w.system = w.process(w.deps) // a crash right after it
	w.clock.Advance(10 * time.Second)
	w.count()
	w.wantTotals("", fmt.Sprintf(row, "2027-01-05", 105, 2))

	w.clock.Advance(5 * time.Hour)
	w.moved("pay_2", 7, w.clock.Now())
	w.moved("pay_late", 20, day.Add(time.Hour))
	w.count()
	w.clock.Advance(2 * time.Minute)
	w.count()
	w.clock.Advance(time.Second)
	w.count()
	w.wantTotals("", fmt.Sprintf(row, "2027-01-05", 132, 4))
	w.clock.Advance(40 * time.Hour)
	w.count()
	got := w.getAsOperator("/admin/reconcile.json")
	want(t, got, http.StatusOK, "")
	if last := `"last_recount":{"compared":1,"day":"2027-01-05","differences":0,`; !strings.Contains(got.body, last) {
		t.Errorf("got %s, want %s", got.body, last)
	}
	want(t, w.getAsOperator("/admin/reconcile"), http.StatusOK, "")
}

// busy is a database that calls meanwhile before each page of a day's postings.
type busy struct {
	store.DB
	meanwhile func()
}

func (b busy) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if l.Index == "merchants" {
		b.meanwhile()
	}
	return b.DB.List(ctx, l)
}

func TestRecount_RenewsLease(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	day := w.clock.Now()
	for i := range 1100 { // three pages
		w.moved(fmt.Sprint("pay_", i), 1, day)
	}

	other, deps := w.system, w.deps
	deps.DB = busy{w.store, func() {
		w.clock.Advance(4 * time.Second)
		if _, err := other.Totals.RunOnce(t.Context()); err != nil {
			t.Error(err)
		}
	}}
	w.system = w.process(deps)
	w.count()
	if _, err := w.system.Totals.Recount(t.Context(), day.Format(time.DateOnly)); err != nil {
		t.Errorf("got %v, want the recount to keep its lease", err)
	}
}

// No external job runs, so only the journal has the second day.
func TestRecount_CoversDaysComputedExternally(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	first := time.Date(2027, 1, 5, 12, 0, 0, 0, time.UTC)
	w.clock.Advance(first.Sub(w.clock.Now()))
	w.moved("pay_1", 100, first)
	w.count()
	for _, elsewhere := range []bool{true, false} {
		w.clock.Advance(24 * time.Hour)
		w.config.Totals.External = elsewhere
		w.system = w.process(w.deps)
		if elsewhere {
			w.moved("pay_2", 7, w.clock.Now())
		}
		w.clock.Advance(48 * time.Hour)
		for range 10 {
			w.clock.Advance(2 * time.Minute)
			w.count()
		}
	}

	w.wantTotals("",
		`{"merchant_id":"m1","time_zone":"UTC","today":"2027-01-11","totals":[{"day":"2027-01-05","currency":"USD","total":100,"count":1},{"day":"2027-01-06","currency":"USD","total":7,"count":1}]}`)
}

// Each payment falls on a different date in the new zone, and the first days were recounted before
// the change.
func TestRecount_TimeZoneChangeCountsEachPaymentOnce(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ hour, offset, firstDay int }{{23, 2, 6}, {1, -2, 4}} {
		w := newWorld(t)
		pass := func(hours int) {
			for range hours {
				w.count()
				w.clock.Advance(time.Hour)
			}
		}
		w.clock.Advance(time.Date(2027, 1, 5, c.hour, 0, 0, 0, time.UTC).Sub(w.clock.Now()))
		var rows []string
		for i := range 4 {
			w.moved(fmt.Sprint("pay_", i), 100, w.clock.Now())
			rows = append(rows, fmt.Sprintf(`{"day":"2027-01-%02d","currency":"USD","total":100,"count":1}`, c.firstDay+i))
			pass(24)
		}
		zone := time.FixedZone("new", c.offset*3600)
		w.config.Totals.TimeZone = func(string) *time.Location { return zone }
		w.system = w.process(w.deps)
		if got := w.getAsOperator("/merchants/m1/totals").body; strings.Count(got, `"recounting":true`) != 4 {
			t.Errorf("got %s, want the days of the old zone marked", got)
		}
		for range 12 { // restart repeatedly during the recount
			w.system = w.process(w.deps)
			pass(6)
		}
		w.wantTotals(
			"",
			fmt.Sprintf(
				`{"merchant_id":"m1","time_zone":"new","today":%q,"totals":[%s]}`,
				w.clock.Now().In(zone).Format(time.DateOnly),
				strings.Join(rows, ","),
			),
		)
	}
}
