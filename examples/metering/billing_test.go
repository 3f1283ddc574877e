package main

import (
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"time"

	"github.com/retryproof/retryproof/retrytest"
)

func TestWarning_IsSentOnceADay(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(_ *testing.T, f *fixture) {
		f.send(used("acme", "below", 399, f.Now()))
		f.send(used("acme", "yesterday", 500, f.Now().Add(-24*time.Hour)))
		f.wantEmails(0)

		f.send(used("acme", "80%", 1, f.Now()))
		f.wantEmails(1)
		f.advanceTo("2026-10-21 03:59") // the same day in New York
		f.send(used("acme", "more", 500, f.Now()))
		f.wantEmails(1)

		f.advanceTo("2026-10-21 04:00")
		f.send(used("acme", "next day", 400, f.Now()))
		f.wantEmails(2)
	})
}

func TestTopUp_ChargesOnceDespiteALostReply(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(_ *testing.T, f *fixture) {
		f.cards.losesReply = func(topUp) bool { return true }
		f.send(used("acme", "starts it", 1, f.Now()))
		f.Drain()
		f.send(used("acme", "while it is unknown", 1, f.Now()))
		f.Advance(time.Minute)
		f.want(`SELECT id, paid FROM customers`, sums{"acme": 10_002})

		f.send(used("acme", "leaves 1,000 cents", 4_499, f.Now()))
		f.want(`SELECT id, top_ups FROM customers`, sums{"acme": 1})
		f.send(used("acme", "leaves 998", 1, f.Now()))
		f.Advance(time.Minute)
		f.want(`SELECT id, paid - spent FROM customers`, sums{"acme": fullBalance})
		f.reconcile(f.cards)
	})
}

func TestTopUp_WaitsADayAfterADecline(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(_ *testing.T, f *fixture) {
		for hour := range 24 {
			f.send(used("poor", fmt.Sprint(hour), 1, f.Now()))
			f.wantEmails(1)
			f.Advance(time.Hour)
		}
		f.want(`SELECT id, top_ups FROM customers`, sums{"poor": 1})

		f.cards.declines = func(string) bool { return false }
		f.send(used("poor", "next day", 1, f.Now()))
		f.Drain()
		f.want(`SELECT id, paid - spent FROM customers`, sums{"poor": fullBalance})
		f.reconcile(f.cards)
	})
}

func TestTopUp_SurvivesEveryFault(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it tries every fault at every step; set -short=false")
	}
	for kind, want := range map[string]retrytest.Counts{
		"good": {"spent": 2, "credited": 10_002, "charged": 10_002, "declines": 0, "running": 0},
		"poor": {"spent": 2, "credited": 0, "charged": 0, "declines": 1, "running": 0},
	} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			db, dialect := openWithSchema(t, filepath.Join(t.TempDir(), "metering.db"))
			b, cards := &books{t: t, db: db.Pool()}, newFakeProvider(time.Now)
			server := httptest.NewServer(cards)
			t.Cleanup(server.Close)

			retrytest.Run(t, db, retrytest.Case[*sql.Tx]{
				Start: func(p *retrytest.Process[*sql.Tx]) (http.Handler, error) {
					cards.mu.Lock()
					defer cards.mu.Unlock()
					cards.now = p.Now
					s := &service{
						client:  p.Client,
						cards:   provider{server.URL, p.HTTP},
						email:   func(context.Context, notice) error { return nil },
						now:     func() time.Time { return utc("2026-10-20 12:00") },
						dialect: dialect,
					}
					return http.HandlerFunc(s.postUsage), s.setUp()
				},
				Request: func(key string) *http.Request {
					// Without addCustomer, because retrytest would run the endless series of closes.
					b.exec(`INSERT INTO customers (id, zone, daily_cap, open_month) VALUES ($1, 'UTC', 1000, '2026-10')`, kind+key)
					return usageRequest(encode(used(kind+key, "1", 1, utc("2026-10-20 12:00"))))
				},
				Count: func() retrytest.Counts {
					counts := b.sums(`SELECT 'spent', spent FROM customers UNION ALL SELECT 'credited', paid FROM customers
						UNION ALL SELECT 'running', count(*) FROM customers WHERE topping_up`)
					counts["charged"], counts["declines"] = cards.charged("")
					return counts
				},
				Want:      want,
				MaxFaults: 1,
			})
		})
	}
}

const selectInvoices = `SELECT customer || ' ' || month, cents FROM invoices`

func TestClose_FollowsEachCustomersZone(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(_ *testing.T, f *fixture) {
		f.advanceTo("2026-10-31 23:59") // 00:59 in Berlin, and 19:59 in New York
		f.send(used("bolt", "october", 1, utc("2026-10-31 22:59")), used("bolt", "november", 10, utc("2026-10-31 23:00")))
		f.send(used("acme", "october", 100, f.Now()))
		f.want(selectInvoices, sums{})

		f.Advance(2 * time.Minute)
		f.want(selectInvoices, sums{"bolt 2026-10": 2})
		f.advanceTo("2026-11-01 06:01")
		f.want(selectInvoices, sums{"bolt 2026-10": 2, "acme 2026-10": 200})
		f.reconcile(f.cards)
	})
}

func TestClose_PutsALateRecordOnTheNextInvoice(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, f *fixture) {
		punctual, late := used("acme", "punctual", 1, f.Now()), used("acme", "late", 10, f.Now())
		f.send(punctual)
		f.advanceTo("2026-11-05 12:00")
		f.send(punctual, late)
		must(t, f.service.closeMonth(t.Context(), period{"acme", utc("2026-10-01 00:00")})) // a job can run twice
		f.advanceTo("2026-12-05 12:00")

		f.want(selectInvoices, sums{"acme 2026-10": 2, "acme 2026-11": 20})
		f.want(`SELECT day, units FROM daily_totals`, sums{"2026-10-20": 11})
		f.reconcile(f.cards)
	})
}

func TestClose_CatchesUpAndBlocksNoOtherCustomer(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(_ *testing.T, f *fixture) {
		const countInvoices = `SELECT customer, 1 FROM invoices`
		f.send(used("acme", "october", 1, f.Now()))
		f.exec(`UPDATE customers SET zone = 'Nowhere/Else' WHERE id = 'acme'`)
		f.advanceTo("2027-01-05 12:00")
		f.want(countInvoices, sums{"bolt": 3, "poor": 3}) // months without usage get invoices too
		f.wantRejected(encode(used("bolt", "good", 1, f.Now()), used("acme", "bad", 1, f.Now())), `"bad"`)

		f.exec(`UPDATE customers SET zone = $1 WHERE id = 'acme'`, testZones["acme"])
		f.send(used("acme", "november", 10, utc("2026-11-15 12:00")), used("acme", "january", 100, f.Now()))
		f.Advance(24 * time.Hour)
		f.want(countInvoices, sums{"acme": 3, "bolt": 3, "poor": 3})
		f.want(selectInvoices, sums{"acme 2026-10": 2, "acme 2026-11": 20})
		f.reconcile(f.cards)
	})
}

func TestClose_ReadsNoRecords(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(_ *testing.T, f *fixture) {
		f.send(used("acme", "1", 1, f.Now()))
		f.exec(`DROP TABLE records`)
		f.advanceTo("2026-11-02 12:00")
		f.want(selectInvoices, sums{"acme 2026-10": 2})
	})
}

func TestAddCustomer_RejectsAnUnknownZone(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, f *fixture) {
		for _, zone := range []*time.Location{time.FixedZone("Nowhere/Else", 0), time.FixedZone("Local", 0), time.FixedZone("", 0)} {
			err := f.Client.Transact(t.Context(), func(ctx context.Context, tx *sql.Tx) error {
				return f.service.addCustomer(ctx, tx, "new", zone, testCap)
			})
			if err == nil {
				t.Errorf("the zone %q was accepted", zone)
			}
		}
	})
}
