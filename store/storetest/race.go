package storetest

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// writeSkew tests concurrent updates that each read two rows and increment one if both are zero.
// Only one may do so, but a driver that validates only written rows lets two commit.
func writeSkew(fx *fixture) {
	for round := range 10 {
		kind := fmt.Sprint("skew", round)
		fx.put(&thing{kind: kind, number: 0}, &thing{kind: kind, number: 1})
		concurrently(fx, 6, func(ctx context.Context, i int, db Database) (bool, error) {
			return true, db.Update(ctx, op(func(tx *store.Tx) {
				mine, other := get(tx, kind, int64(i%2)), get(tx, kind, int64(1-i%2))
				if mine.size+other.size == 0 {
					mine.size = 1
					things.Put(tx, mine)
				}
			}))
		})
		check(fx, "combined size", fx.size(kind)+fx.thing(kind, 1).size, 1)
	}
}

// insertIfAbsent inserts a row unless it exists, using Table.GetFresh to skip the read. It reports
// whether the row already existed.
func insertIfAbsent(ctx context.Context, db store.DB, kind string, size int64) (exists bool, err error) {
	return store.UpdateResult(ctx, db, at(1), func(tx *store.Tx) (bool, error) {
		if things.GetFresh(tx, store.S(kind), store.N(0)) != nil {
			return true, nil
		}
		things.Put(tx, &thing{kind: kind, size: size})
		return false, nil
	})
}

// expectedAbsent tests that Table.GetFresh, which assumes that a row is absent, still finds an
// existing one, whether or not the update goes on to insert it.
func expectedAbsent(fx *fixture) {
	fx.put(&thing{kind: "there", size: 1})
	for _, c := range []struct {
		kind string
		want bool
	}{{"there", true}, {"new", false}, {"new", true}} {
		found := must(fx, func(ctx context.Context) (bool, error) { return insertIfAbsent(ctx, fx.DB, c.kind, 9) })
		check(fx, "GetFresh found existing row "+c.kind, found, c.want)
	}
	check(fx, "existing row", fx.size("there"), 1)

	// Without an insert, the assumption must be verified by a read.
	err := fx.update(store.Op{Now: at(1), Decide: func(tx *store.Tx) error {
		if things.GetFresh(tx, store.S("there"), store.N(0)) == nil {
			return errApplication
		}
		return nil
	}})
	check(fx, "error of an update that only calls GetFresh on an existing row", err, nil)
}

// otherProcess tests that a driver that caches its own writes still sees those of other processes.
func otherProcess(fx *fixture) {
	all := fx.instances()
	fx.put(&thing{kind: "hot"})
	for i := range 6 {
		writer := fixture{T: fx.T, Database: all[i%len(all)]}
		writer.mustUpdate(growOp("hot"))
		row := fx.read(all[(i+1)%len(all)], key("hot"))[0]
		check(fx, "size column as read by the other process", things.Decode("", row).size, int64(i+1))
	}
}

// insertRace tests that exactly one of 24 concurrent inserts of a key wins. Each stores its own
// number as the row's size, so the stored size identifies the winner.
func insertRace(fx *fixture) {
	exists := concurrently(fx, 24, func(ctx context.Context, i int, db Database) (bool, error) {
		return insertIfAbsent(ctx, db, "one", int64(i))
	})
	check(fx, "inserts that reported a duplicate", countTrue(exists), 23)
	check(fx, "stored row came from an insert that reported a duplicate", exists[fx.size("one")], false)
}

// updateRace tests that none of 60 concurrent increments of one row is lost.
func updateRace(fx *fixture) {
	fx.put(&thing{kind: "hot"})
	concurrently(fx, 60, func(ctx context.Context, _ int, db Database) (bool, error) {
		return true, db.Update(ctx, growOp("hot"))
	})
	check(fx, "updates", fx.size("hot"), 60)
}

// sumRace tests that no concurrent addition to a counter is lost: 60 updates each add 3 - 1.
func sumRace(fx *fixture) {
	concurrently(fx, 60, func(ctx context.Context, i int, db Database) (bool, error) {
		return true, db.Update(ctx, op(func(tx *store.Tx) {
			counts.Add(tx, &count{"n", 3})
			counts.Add(tx, &count{"n", -1})
			things.Put(tx, &thing{kind: "n", number: int64(i)})
		}))
	})
	check(fx, "sum", fx.sum("n"), 120)
}

// snapshotRead tests that Read uses one snapshot: two rows are always updated together, so a reader
// must never see them differ.
func snapshotRead(fx *fixture) {
	fx.put(&thing{kind: "x"}, &thing{kind: "y"})
	torn := concurrently(fx, 12, func(ctx context.Context, i int, db Database) (bool, error) {
		for round := range 10 {
			// Every goroutine also writes, because separate writers could finish before the first read.
			if (i+round)%3 == 0 {
				err := db.Update(ctx, op(func(tx *store.Tx) { grow(tx, "x"); grow(tx, "y") }))
				if err != nil && retrytype.CodeOf(err) != retrytype.CodeConflict {
					return false, err
				}
				continue
			}
			got, err := db.Read(ctx, key("x"), key("y"))
			if err != nil || things.Decode("", got[0]).size != things.Decode("", got[1]).size {
				return err == nil, err
			}
		}
		return false, nil
	})
	check(fx, "torn reads", countTrue(torn), 0)
}

// isolatedFailures tests that each of many concurrent updates gets its own result when two return
// an error, one is rejected by the database and one panics.
func isolatedFailures(fx *fixture) {
	fx.mustUpdate(addOp("full", math.MaxInt64))
	results := concurrently(fx, 60, func(ctx context.Context, i int, _ Database) (result string, err error) {
		defer func() {
			if p := recover(); p != nil {
				result, err = fmt.Sprint("panic ", p), nil
			}
		}()
		err = fx.Update(ctx, store.Op{Now: at(1), Decide: func(tx *store.Tx) error {
			things.Put(tx, &thing{kind: "company", number: int64(i)})
			switch i {
			case 10:
				counts.Add(tx, &count{"full", 1})
			case 20, 21:
				return errApplication
			case 30:
				panic("mine")
			}
			return nil
		}})
		if errors.Is(err, errApplication) || retrytype.CodeOf(err) == retrytype.CodeInvalid {
			return string(retrytype.CodeOf(err)), nil
		}
		return "written", err
	})
	// The result of a failed update is its error code, which is empty for the application's error.
	for i, v := range results {
		want, rejected := map[int]string{10: string(retrytype.CodeInvalid), 20: "", 21: "", 30: "panic mine"}[i]
		if !rejected {
			want = "written"
		}
		check(fx, fmt.Sprint("result of update ", i), v, want)
		check(fx, fmt.Sprint("row exists for update ", i), fx.thing("company", int64(i)) != nil, !rejected)
	}

	// Repeat the overflow, in case it ran last above and no update followed it.
	fx.wantInvalid("second overflow", fx.update(addToSums(1)))
	fx.put(&thing{kind: "after"})
}

func canceledContext(fx *fixture) {
	ctx, cancel := context.WithCancel(fx.Context())
	cancel()
	check(fx, "outcome", retrytype.OutcomeOf(fx.Update(ctx, putAll(&thing{kind: "late"}))), retrytype.NotDone)
	fx.wantAbsent("row", "late")
}

// canceledDuringUpdate cancels the context while Op.Decide runs. The driver may commit or not, but
// must not report an outcome that contradicts what it did.
func canceledDuringUpdate(fx *fixture) {
	for i := range int64(3) {
		ctx, cancel := context.WithCancel(fx.Context())
		err := fx.Update(ctx, op(func(tx *store.Tx) {
			things.Put(tx, &thing{kind: "left", number: i})
			cancel()
		}))
		cancel()
		fx.put(&thing{kind: "later", number: i}) // Lets a commit in flight finish.
		exists := fx.thing("left", i) != nil
		falseSuccess := err == nil && !exists
		falseFailure := err != nil && exists && retrytype.OutcomeOf(err) == retrytype.NotDone
		if falseSuccess || falseFailure {
			fx.Errorf("an Update canceled during an insert returned %v, "+
				"which contradicts the database (row exists: %v)", err, exists)
		}
	}
}
