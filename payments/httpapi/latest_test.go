package httpapi

import (
	"context"
	"flag"
	"fmt"
	"testing"
	"time"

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
		seen, mostRead, cursor := 0, 0, ""
		for range 12 {
			db.rows = 0
			rows, next, err := paymentsByTime{db, caller}.page(t.Context(), now, cursor)
			if err != nil {
				t.Fatal(err)
			}
			mostRead = max(mostRead, db.rows)
			for _, p := range rows {
				if p.ID != id(seen) {
					t.Fatalf("%q: got %s, want %s", caller, p.ID, id(seen))
				}
				seen++
			}
			if next == "" {
				break
			}
			cursor = next
		}

		t.Logf("%q: at most %d rows for a page", caller, mostRead)
		if seen != want || mostRead > 6500 {
			t.Errorf("%q: got %d payments and %d rows for a page, want %d and at most 6500", caller, seen, mostRead, want)
		}
	}

	for _, cursor := range []string{"x", "-1:a", "9223372036854775807:a"} {
		_, _, err := paymentsByTime{db: db}.page(t.Context(), now, cursor)
		if retrytype.CodeOf(err) != retrytype.CodeInvalid {
			t.Errorf("cursor %q: got %v, want CodeInvalid", cursor, err)
		}
	}
}
