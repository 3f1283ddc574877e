package store_test

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

type coupon struct {
	code string
	left int
}

var coupons = store.NewTable("coupons", func(c *coupon, cols *store.Columns) {
	store.Text(cols, "code", &c.code)
	cols.Key()     // The columns above are the primary key.
	cols.Changes() // The columns below are mutable.
	store.Int(cols, "uses_left", &c.left)
})

// redeem uses a coupon atomically. It works on every driver.
func redeem(ctx context.Context, db store.DB, code string, now time.Time) (bool, error) {
	return store.UpdateResult(ctx, db, now, func(tx *store.Tx) (bool, error) {
		c := coupons.Get(tx, store.S(code))
		if c == nil || c.left == 0 {
			return false, nil
		}
		c.left--
		coupons.Put(tx, c)
		return true, nil
	}, coupons.At(store.S(code)))
}

func ExampleTable() {
	ctx, db, now := context.Background(), memory.New(), time.Now()
	err := db.Update(ctx, store.Op{Now: now, Decide: func(tx *store.Tx) error {
		coupons.Insert(tx, &coupon{"SPRING", 1})
		return nil
	}})
	fmt.Println(err)
	for range 2 {
		fmt.Println(redeem(ctx, db, "SPRING", now))
	}
	// Output:
	// <nil>
	// true <nil>
	// false <nil>
}
