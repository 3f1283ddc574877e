package storetest

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// Two decisions read both rows and change one each, on the condition that together they are no
// more than 1. A database that only looks at what is written lets both land.
func writeSkew(w *world) {
	for round := range 10 {
		kind := fmt.Sprint("skew", round)
		w.does(puts(&thing{kind: kind, number: 0}, &thing{kind: kind, number: 1}))
		together(w, 6, func(ctx context.Context, i int, db Database) (bool, error) {
			return true, db.Update(ctx, op(func(tx *store.Tx) {
				mine, other := get(tx, kind, int64(i%2)), get(tx, kind, int64(1-i%2))
				if mine.size+other.size == 0 {
					mine.size = 1
					things.Put(tx, mine)
				}
			}))
		})
		check(w, "the sum of both", w.thing(kind, 0).size+w.thing(kind, 1).size, 1)
	}
}

// takes inserts a row where none is expected, and reports whether there was one.
func takes(ctx context.Context, db store.DB, kind string, size int64) (there bool, err error) {
	return store.UpdateResult(ctx, db, at(1), func(tx *store.Tx) (bool, error) {
		if things.GetFresh(tx, store.S(kind), store.N(0)) != nil {
			return true, nil
		}
		things.Put(tx, &thing{kind: kind, size: size})
		return false, nil
	})
}

func expectedAbsent(w *world) {
	w.does(puts(&thing{kind: "there", size: 1}))
	for _, c := range []struct {
		kind string
		want bool
	}{{"there", true}, {"new", false}, {"new", true}} {
		check(w, c.kind+" is found", must(w, func(ctx context.Context) (bool, error) { return takes(ctx, w.DB, c.kind, 9) }), c.want)
	}
	check(w, "the row that was there", w.thing("there", 0).size, 1)
	err := w.update(w.DB, store.Op{Now: at(1), Decide: func(tx *store.Tx) error { // what is not inserted must be looked for
		if things.GetFresh(tx, store.S("there"), store.N(0)) == nil {
			return errMine
		}
		return nil
	}})
	check(w, "an absence that was only expected", err, nil)
}

// A driver may remember what it has written lately.
func otherProcess(w *world) {
	all := w.instances()
	w.does(puts(&thing{kind: "hot"}))
	for i := range 6 {
		if err := w.update(all[i%len(all)], op(func(tx *store.Tx) { grow(tx, "hot") })); err != nil {
			w.Fatal(err)
		}
		check(w, "as the other sees it", things.Decode("", w.read(all[(i+1)%len(all)], key("hot"))[0]).size, int64(i+1))
	}
}

// case 16
func insertRace(w *world) {
	there := together(w, 24, func(ctx context.Context, i int, db Database) (bool, error) { return takes(ctx, db, "one", int64(i)) })
	check(w, "losers", countTrue(there), 23)
	check(w, "the winner's row", there[w.thing("one", 0).size], false)
}

func updateRace(w *world) {
	w.does(puts(&thing{kind: "hot"}))
	together(w, 60, func(ctx context.Context, _ int, db Database) (bool, error) {
		return true, db.Update(ctx, op(func(tx *store.Tx) { grow(tx, "hot") }))
	})
	check(w, "updates", w.thing("hot", 0).size, 60)
}

func sumRace(w *world) {
	together(w, 60, func(ctx context.Context, i int, db Database) (bool, error) {
		return true, db.Update(ctx, op(func(tx *store.Tx) {
			counts.Add(tx, &count{"n", 3})
			counts.Add(tx, &count{"n", -1})
			things.Put(tx, &thing{kind: "n", number: int64(i)})
		}))
	})
	check(w, "the sum", w.sum("n"), 120)
}

// Two rows always change together; a reader never sees one of them changed.
func oneMoment(w *world) {
	w.does(puts(&thing{kind: "x"}, &thing{kind: "y"}))
	torn := together(w, 12, func(ctx context.Context, i int, db Database) (bool, error) {
		for round := range 10 {
			if (i+round)%3 == 0 { // each does both: writers of their own could be done before the first read
				err := db.Update(ctx, op(func(tx *store.Tx) { grow(tx, "x"); grow(tx, "y") }))
				if err != nil && retryproof.CodeOf(err) != retryproof.CodeConflict {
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
	check(w, "torn reads", countTrue(torn), 0)
}

// Many callers at once, of whom some are refused by their decision, some by the database, and one
// panics. Each gets its own verdict.
func company(w *world) {
	w.does(op(func(tx *store.Tx) { counts.Add(tx, &count{"full", math.MaxInt64}) }))
	verdicts := together(w, 60, func(ctx context.Context, i int, _ Database) (verdict string, err error) {
		defer func() {
			if p := recover(); p != nil {
				verdict, err = fmt.Sprint("panic ", p), nil
			}
		}()
		err = w.Update(ctx, store.Op{Now: at(1), Decide: func(tx *store.Tx) error {
			things.Put(tx, &thing{kind: "company", number: int64(i)})
			switch i {
			case 10:
				counts.Add(tx, &count{"full", 1})
			case 20, 21:
				return errMine
			case 30:
				panic("mine")
			}
			return nil
		}})
		if errors.Is(err, errMine) || retryproof.CodeOf(err) == retryproof.CodeInvalid {
			return string(retryproof.CodeOf(err)), nil
		}
		return "written", err
	})
	for i, v := range verdicts {
		want, refused := map[int]string{10: string(retryproof.CodeInvalid), 20: "", 21: "", 30: "panic mine"}[i]
		if !refused {
			want = "written"
		}
		check(w, fmt.Sprint("the verdict of ", i), v, want)
		check(w, fmt.Sprint("the row of ", i), w.thing("company", int64(i)) != nil, !refused)
	}
	w.invalid("one more", w.update(w.DB, fills(1))) // the refused one may have been the last above
	w.does(puts(&thing{kind: "after"}))
}

func endedContext(w *world) {
	ctx, cancel := context.WithCancel(w.Context())
	cancel()
	check(w, "the outcome", retryproof.OutcomeOf(w.Update(ctx, puts(&thing{kind: "late"}))), retryproof.NotDone)
	check(w, "the row", describe(w.thing("late", 0)), "nothing")
}

// A caller goes away while its decision runs. Whatever the driver makes of that, it says what is true.
func honest(w *world) {
	for i := range int64(3) {
		ctx, cancel := context.WithCancel(w.Context())
		err := w.Update(ctx, op(func(tx *store.Tx) {
			things.Put(tx, &thing{kind: "left", number: i})
			cancel()
		}))
		cancel()
		w.does(puts(&thing{kind: "later", number: i})) // what was still on its way is there by now
		there := w.thing("left", i) != nil
		if err == nil && !there || err != nil && there && retryproof.OutcomeOf(err) == retryproof.NotDone {
			w.Errorf("got the error %v, and it is %v that the row is there", err, there)
		}
	}
}
