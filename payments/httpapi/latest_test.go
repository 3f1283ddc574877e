package httpapi

import (
	"context"
	"flag"
	"fmt"
	"net/url"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var records = flag.Int("records", 7000, "number of payments in TestLatest_PagesWithBoundedReads, such as 300000")

type countingDB struct {
	store.DB
	rows int
}

func (c *countingDB) List(ctx context.Context, l store.List) ([]store.Row, error) {
	rows, err := c.DB.List(ctx, l)
	c.rows += len(rows)
	return rows, err
}

func TestLatest_PagesWithBoundedReads(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)
	db := &countingDB{DB: memory.New()}
	id := func(rank int) retrytype.ID { return retrytype.ID(fmt.Sprintf("pay_%07d", rank)) }

	// Going back in time: a trickle, a quiet year, 330 payments in one instant, and then a rush.
	for rank := *records - 1; rank >= 0; rank-- {
		p := payments.Payment{ID: id(rank), Caller: "bob", CreatedAt: now.Add(-time.Duration(rank) * time.Hour)}
		if rank >= 70 {
			p.CreatedAt = now.AddDate(-1, 0, 0).Add(-time.Duration(max(rank, 399)) * time.Millisecond)
		}
		if rank < 520 && rank%3 == 0 { // a shop has a customer with the same name
			p.Buyer = "ann"
		} else if rank < 520 {
			p.Caller = "ann"
		}
		err := db.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error {
			payments.PaymentsTable.Get(tx, store.S(p.ID))
			payments.PaymentsTable.Put(tx, &p)
			return nil
		}})
		if err != nil {
			t.Fatal(err)
		}
	}

	for caller, want := range map[string]int{payments.AnyCaller: 600, "ann": 520, "eve": 0} {
		seen, mostRead, after := 0, 0, position{}
		for range 12 {
			db.rows = 0
			end := seen + maxFound
			index := timeIndex{db: db, buyer: caller, batch: 2 * maxFound}
			err := index.newestFirst(t.Context(), 0, now.Add(24*time.Hour).UnixMicro(), after, func(rows []dated) error {
				for _, row := range rows {
					if seen == end {
						return errStop
					}
					if row.id != id(seen) {
						t.Fatalf("%q: got %s, want %s", caller, row.id, id(seen))
					}
					seen++
					after = row.position
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
			mostRead = max(mostRead, db.rows)
		}

		t.Logf("%q: at most %d rows for a page", caller, mostRead)
		if seen != want || mostRead > 6500 {
			t.Errorf("%q: got %d payments and %d rows for a page, want %d and at most 6500", caller, seen, mostRead, want)
		}
	}
}

func TestList_FilterStopsAndContinues(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)
	db := &countingDB{DB: memory.New()}

	// Only the oldest payment is disputed.
	const total = maxExamined + 100
	for first := 0; first < total; first += 50 {
		err := db.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error {
			for rank := first; rank < first+50; rank++ {
				p := payments.Payment{
					ID:        retrytype.ID(fmt.Sprint("pay_", rank)),
					OrderID:   fmt.Sprint(rank),
					State:     retrytype.StateSucceeded,
					CreatedAt: now.Add(-time.Duration(rank) * time.Second),
				}
				if rank == total-1 {
					p.Disputed = 1
				}
				payments.PaymentsTable.Insert(tx, &p)
			}
			return nil
		}})
		if err != nil {
			t.Fatal(err)
		}
	}
	s := &Server{deps: payments.Deps{DB: db, Clock: clocktest.New(now)}, reader: payments.NewReader(db)}
	load := func(after string) *listPage {
		page, err := s.loadPayments(t.Context(), url.Values{"status": {"disputed"}, "after": {after}})
		if err != nil {
			t.Fatal(err)
		}
		return page.(*listPage)
	}

	first := load("")
	stop := now.Add(-(maxExamined - 1) * time.Second)
	if len(first.Found) != 0 || first.Examined != maxExamined || !first.StoppedAt.Equal(stop) || db.rows > 3*maxExamined {
		t.Errorf("got %+v after %d rows, want an empty page that stops at %v", first, db.rows, stop)
	}
	if last := load(first.Next); len(last.Found) != 1 || last.Examined != 100 || last.Next != "" {
		t.Errorf("got %+v, want the dispute and the end of the list", last)
	}
}
