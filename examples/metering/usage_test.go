package main

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"time"
)

func TestDemo_BooksAgree(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it waits for real retries; set -short=false")
	}
	for name, address := range testDatabases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db, dialect := openWithSchema(t, address(t))
			must(t, demo(t.Context(), db, dialect, t.Output()))
		})
	}
}

func TestUsage_CountsEachRecordOnce(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(_ *testing.T, f *fixture) {
		at := f.Now().Add(-999 * time.Nanosecond)
		first, second := used("acme", "1", 1, at), used("acme", `2 "é'\`, 10, at)
		f.send(first, first)
		f.send(first)
		f.send(second, first, second, used("bolt", "1", 100, at), used("bolt", "01", 0, at))
		f.send(used("acme", "1", 1, at.In(time.FixedZone("", 3600))))
		f.send()

		f.want(`SELECT id, spent FROM customers`, sums{"acme": 22, "bolt": 200})
		f.reconcile(f.cards)
	})
}

func TestUsage_RejectsAKnownIDWithOtherContent(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(_ *testing.T, f *fixture) {
		good := used("acme", "good", 1, f.Now())
		f.send(used("acme", "known", 1, f.Now()))

		f.wantRejected(encode(good, used("acme", "known", 2, f.Now())), `"known"`)
		f.wantRejected(encode(good, used("acme", "known", 1, f.Now().Add(time.Millisecond))), `"known"`)
		f.wantRejected(encode(good, used("acme", "twice", 1, f.Now()), used("acme", "twice", 2, f.Now())), `"twice"`)
		f.reconcile(f.cards)
	})
}

func TestUsage_RejectsABadBatchAndStoresNothing(t *testing.T) {
	t.Parallel()
	const at = `"at":"2026-10-20T11:00:00Z"`
	eachDatabase(t, func(_ *testing.T, f *fixture) {
		good := `[{"customer":"acme","id":"good","units":1,` + at + `},`
		for _, fields := range []string{
			`"customer":"unknown","units":1,` + at,
			`"customer":"ac\u0000me","units":1,` + at,
			`"customer":"acme",` + at,
			`"customer":"acme","units":-1,` + at,
			`"customer":"acme","units":1.5,` + at,
			`"customer":"acme","units":"1",` + at,
			`"customer":"acme","units":1,"at":1792494000`,
			`"customer":17,"units":1,` + at,
			`"customer":"acme","units":9223372036854775807,` + at,
			`"customer":"acme","units":9223372036854775808,` + at,
			`"customer":"acme","units":1`,
			`"customer":"acme","units":1,"at":"2026-09-31T00:00:00Z"`,
			`"customer":"acme","units":1,"at":"2026-10-20T11:00:00"`,
			`"customer":"acme","units":1,"at":"2026-10-20T12:11:00Z"`,
			`"customer":"acme","units":1,"at":"2026-07-22T11:59:00Z"`,
		} {
			f.wantRejected(good+`{"id":"bad",`+fields+`}]`, `"bad"`)
		}
		for _, id := range []string{"", `a\u0000`, "a\xff", `a\ud800`, strings.Repeat("a", 129)} {
			f.wantRejected(good+`{"customer":"acme","id":"`+id+`","units":1,`+at+`}]`, "item 2")
		}
		f.wantRejected(good+`null]`, "item 2")
		f.wantRejected(good+`17]`, "item 2")
		f.wantRejected(good, "JSON")
		f.wantRejected(`{}`, "JSON")
		f.wantRejected(good+strings.Repeat(" ", 1<<20), "1 MiB")

		var large []record
		for i := range maxRecords + 1 {
			large = append(large, used("acme", fmt.Sprint(i+1), 1, f.Now()))
		}
		f.wantRejected(encode(large...), `"501"`)
		f.reconcile(f.cards)
		f.send(large[:maxRecords]...)
	})
}

func TestUsage_RejectsASumThatWouldOverflow(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(_ *testing.T, f *fixture) {
		f.exec(`UPDATE customers SET spent = $1 WHERE id = 'acme'`, maxSpent-3)
		f.wantRejected(encode(used("acme", "fits", 1, f.Now()), used("acme", "over", 1, f.Now())), `"over"`)
		f.want(`SELECT id, 1 FROM records`, sums{})

		f.send(used("acme", "fits", 1, f.Now()))
		f.want(`SELECT id, spent FROM customers`, sums{"acme": maxSpent - 1})
	})
}

// After a 400, the gateway would not resend the batch.
func TestUsage_AsksForAResendOfABrokenUpload(t *testing.T) {
	t.Parallel()
	w := httptest.NewRecorder()
	s := &service{now: time.Now}
	s.postUsage(w, httptest.NewRequest(http.MethodPost, "/usage", iotest.ErrReader(io.ErrUnexpectedEOF)))
	if w.Code != http.StatusServiceUnavailable {
		t.Errorf("got %d, want 503", w.Code)
	}
}

func TestUsage_CountsDaysOf25And23Hours(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(_ *testing.T, f *fixture) {
		sendHourly := func() {
			var batch []record
			for hour := range 72 {
				at := f.Now().Add(-time.Duration(hour) * time.Hour)
				batch = append(batch, used("bolt", at.String(), 1, at))
			}
			f.send(batch...)
		}
		f.advanceTo("2026-10-26 22:00")
		sendHourly()
		f.advanceTo("2027-03-29 21:00")
		sendHourly()

		f.want(`SELECT day, units FROM daily_totals WHERE day IN ('2026-10-25', '2026-10-26', '2027-03-28')`,
			sums{"2026-10-25": 25, "2026-10-26": 24, "2027-03-28": 23})
		f.reconcile(f.cards)
	})
}

func TestUsage_CountsConcurrentBatchesThatOverlap(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(_ *testing.T, f *fixture) {
		var all []record
		for i := range 60 {
			for customer := range testZones {
				all = append(all, used(customer, fmt.Sprint(i), int64(i), f.Now()))
			}
		}

		var senders sync.WaitGroup
		for range 8 {
			mine := slices.Clone(all)
			rand.Shuffle(len(mine), func(i, j int) { mine[i], mine[j] = mine[j], mine[i] })
			senders.Go(func() {
				for batch := range slices.Chunk(mine, 30) {
					f.send(batch...)
				}
			})
		}
		senders.Wait()

		f.wantEmails(4) // a warning each, and one decline
		f.want(`SELECT id, top_ups FROM customers`, sums{"acme": 1, "bolt": 1, "poor": 1})
		f.reconcile(f.cards)
	})
}
