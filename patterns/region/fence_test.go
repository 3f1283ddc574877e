package region

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// order is an application row.
type order struct{ id string }

var orders = store.NewTable("orders", func(o *order, c *store.Columns) { store.Text(c, "id", &o.id) })

// replicas simulates Regions that replicate asynchronously in commit order.
type replicas struct {
	*testing.T
	fences []Fence
	// log holds all commits, and seen counts those applied in each Region.
	log  []func(*store.Tx)
	seen []int
}

func newReplicas(t *testing.T, names ...string) *replicas {
	t.Helper()
	c := &replicas{T: t, seen: make([]int, len(names))}
	for _, name := range names {
		c.fences = append(c.fences, Fence{DB: memory.New(), Here: name, Homes: Homes{Regions: names}})
	}
	return c
}

// replicate applies the next commits in one Region.
func (c *replicas) replicate(at, commits int) {
	for ; commits > 0 && c.seen[at] < len(c.log); commits-- {
		write := c.log[c.seen[at]]
		c.seen[at]++
		if err := c.fences[at].DB.Update(c.Context(), store.Op{Decide: func(tx *store.Tx) error { write(tx); return nil }}); err != nil {
			c.Fatal(err)
		}
	}
}

// homeRow returns the caller's row in one Region.
func (c *replicas) homeRow(at int) homeRow {
	p, err := callerHomes.Find(c.Context(), c.fences[at].DB, store.S("ann"))
	if err != nil {
		c.Fatal(err)
	}
	if p == nil {
		return homeRow{}
	}
	return *p
}

// move runs Leave or Enter in one Region and replicates any change.
func (c *replicas) move(at int, step func(Fence) error) {
	before := c.homeRow(at)
	if step(c.fences[at]) == nil && c.homeRow(at) != before {
		c.committed(at, nil)
	}
}

// committed appends a Region's home row and an optional order to the replication log.
func (c *replicas) committed(at int, o *order) {
	p := c.homeRow(at)
	if c.seen[at] == len(c.log) {
		c.seen[at]++
	}
	c.log = append(c.log, func(tx *store.Tx) {
		if callerHomes.Put(tx, &p); o != nil {
			orders.Put(tx, o)
		}
	})
}

// order writes an order in one Region and reports whether the fence allowed it.
func (c *replicas) order(at int, id string) bool {
	o := &order{id}
	err := c.fences[at].Update(WithCaller(c.Context(), "ann"), store.Op{
		Decide: func(tx *store.Tx) error { orders.Put(tx, o); return nil },
	})

	switch code := retrytype.CodeOf(err); {
	case err == nil:
		c.committed(at, o)
	case retrytype.OutcomeOf(err) != retrytype.NotDone ||
		code != retrytype.CodeOtherRegion && code != retrytype.CodeUnavailable:
		c.Fatalf("got %v, want a rejection", err)
	}
	return err == nil
}

// Moves a caller under random replication lag. The new home must have every earlier order.
func TestFence_OnlyOneRegionAcceptsCaller(t *testing.T) {
	t.Parallel()
	moves := 0
	for seed := range uint64(20) {
		r := rand.New(rand.NewPCG(seed, 1))
		c := newReplicas(t, "R1", "R2", "R3")
		ordered, last := 0, -1
		for step := range 400 {
			at := r.IntN(3)
			switch r.IntN(5) {
			case 0:
				c.replicate(at, 1+r.IntN(300))
			case 1:
				to := c.fences[r.IntN(3)].Here
				c.move(at, func(f Fence) error { return f.Leave(t.Context(), "ann", to) })
			case 2:
				c.move(at, func(f Fence) error { return f.Enter(t.Context(), "ann") })
			}

			accepted := 0
			for at := range c.fences {
				id := fmt.Sprint(step, "in", at)
				if !c.order(at, id) {
					continue
				}
				if accepted++; last != at {
					moves, last = moves+1, at
				}

				ordered++
				if all, err := c.fences[at].List(t.Context(), store.List{Table: orders.Schema, Limit: 1000}); err != nil || len(all) != ordered {
					t.Fatalf("seed %d, step %d: %s accepts and knows %d orders of %d, %v",
						seed, step, c.fences[at].Here, len(all), ordered, err)
				}
			}

			if accepted > 1 {
				t.Fatalf("seed %d, step %d: %d Regions accept the caller", seed, step, accepted)
			}
		}
	}

	if moves < 150 {
		t.Errorf("got %d moves, want many", moves)
	}
}

func TestFence_MoveReturnsRetryableErrors(t *testing.T) {
	t.Parallel()
	c := newReplicas(t, "R1", "R2")
	home := 0
	if c.fences[0].Homes.Of("ann") != "R1" {
		home = 1
	}

	old, next := c.fences[home], c.fences[1-home]
	code := func(want retrytype.Code, err error) {
		t.Helper()
		if retrytype.CodeOf(err) != want || err != nil && retrytype.OutcomeOf(err) != retrytype.NotDone {
			t.Errorf("got %v, want %q", err, want)
		}
	}

	homeIn := func(f Fence) error { _, err := f.Home(t.Context(), "ann"); return err }
	code(retrytype.CodeOtherRegion, next.Leave(t.Context(), "ann", old.Here))
	code(retrytype.CodeInvalid, old.Leave(t.Context(), "ann", old.Here))
	code(retrytype.CodeConflict, next.Enter(t.Context(), "ann"))
	for range 2 { // Leave is idempotent
		code("", old.Leave(t.Context(), "ann", next.Here))
	}

	code(retrytype.CodeUnavailable, old.Leave(t.Context(), "ann", "R3"))
	code(retrytype.CodeUnavailable, homeIn(old))
	code(retrytype.CodeConflict, next.Enter(t.Context(), "ann")) // not replicated yet
	c.committed(home, nil)
	c.replicate(1-home, 1)
	for range 2 {
		code("", next.Enter(t.Context(), "ann"))
	}

	if got, err := next.Home(t.Context(), "ann"); got != next.Here || err != nil {
		t.Errorf("got %q, %v, want %s", got, err, next.Here)
	}
}

func TestFenced_AppliesInsideTransactions(t *testing.T) {
	t.Parallel()
	db := memory.New()
	var homes = Homes{Regions: []string{"R1"}}
	for _, c := range []struct {
		here string
		want retrytype.Code
	}{{"R1", ""}, {"R2", retrytype.CodeOtherRegion}} {
		var f store.Transactor[store.DB] = NewFenced(db, Fence{Here: c.here, Homes: homes})
		ctx := WithCaller(t.Context(), "ann")
		err := f.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx store.DB) error {
			return f.Within(tx).Update(ctx, store.Op{
				Decide: func(tx *store.Tx) error { orders.Put(tx, &order{c.here}); return nil },
			})
		})
		if got := retrytype.CodeOf(err); got != c.want {
			t.Errorf("%s: got %v, want %q", c.here, err, c.want)
		}
	}
}
