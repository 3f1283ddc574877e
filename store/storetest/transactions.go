package storetest

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// commits runs a transaction of the program's own, again while a lock is held.
func (w *world) commits(fn func(ctx context.Context, tx store.DB) error) error {
	_, err := ask(w, func(ctx context.Context) (bool, error) {
		return true, w.Within(ctx, func(tx store.DB) error { return fn(ctx, tx) })
	})
	return err
}

func transactionRace(w *world) {
	w.does(puts(&thing{kind: "hot"}))
	together(w, 20, func(ctx context.Context, _ int, db Database) (bool, error) {
		return true, db.Within(ctx, func(tx store.DB) error { return tx.Update(ctx, op(func(tx *store.Tx) { grow(tx, "hot") })) })
	})
	check(w, "updates", w.thing("hot", 0).size, 20)
}

func within(w *world) {
	for _, end := range []error{errMine, nil} {
		err := w.commits(func(ctx context.Context, tx store.DB) error {
			err := tx.Update(ctx, op(func(tx *store.Tx) {
				things.Put(tx, &thing{kind: "own", size: 1, due: at(1)})
				counts.Add(tx, &count{"own", 1})
			}))
			if err != nil {
				return err
			}
			if end == nil { // a driver may make others wait, or refuse them
				if outside, err := w.Read(ctx, key("own")); err == nil && outside[0] != nil {
					w.Error("somebody else sees a row that is not committed")
				}
			}
			refused := tx.Update(ctx, store.Op{Now: at(1), Decide: func(tx *store.Tx) error { grow(tx, "own"); return errMine }})
			got, err := tx.Read(ctx, key("own"))
			if err == nil && (!errors.Is(refused, errMine) || things.Decode("", got[0]).size != 1 || w.order(tx, store.List{Limit: 9, Index: "due"}) != "own0") {
				w.Errorf("in the transaction: got %s, want its own row", describe(things.Decode("", got[0])))
			}
			return errors.Join(err, end)
		})
		check(w, "the program's error comes back", errors.Is(err, errMine), end != nil)
		check(w, "there afterwards", w.thing("own", 0) != nil, end == nil)
		check(w, "the sum is there afterwards", w.sum("own") == 1, end == nil)
	}
}

func withinPanics(w *world) {
	got := func() (got any) {
		defer func() { got = recover() }()
		return w.commits(func(ctx context.Context, tx store.DB) error {
			if err := tx.Update(ctx, puts(&thing{kind: "own"})); err != nil {
				return err
			}
			panic("mine")
		})
	}()
	check(w, "the panic goes on", got, any("mine"))
	check(w, "the row", describe(w.thing("own", 0)), "nothing")
	w.does(puts(&thing{kind: "own"}))
}

// case 34: what comes after the transaction is an error, never silence.
func withinOver(w *world) {
	for _, end := range []error{nil, errMine} {
		var over store.DB
		err := w.commits(func(_ context.Context, tx store.DB) error { over = tx; return end })
		check(w, "the program's error comes back", errors.Is(err, end), true)
		if over.Update(w.Context(), puts(&thing{kind: "late"})) == nil {
			w.Error("a write after the end: got no error, want one")
		}
	}
	check(w, "the row", describe(w.thing("late", 0)), "nothing")
}

// case 16: an insert that meets a row must not cost the caller its own writes.
func withinDuplicate(w *world) {
	w.does(puts(&thing{kind: "there", size: 1}))
	err := w.commits(func(ctx context.Context, tx store.DB) error {
		before := tx.Update(ctx, puts(&thing{kind: "before"}))
		there, err := takes(ctx, tx, "there", 9)
		check(w, "it is found", there || err != nil, true)
		return errors.Join(before, err, tx.Update(ctx, puts(&thing{kind: "behind"})))
	})
	check(w, "the transaction's error", err, nil)
	check(w, "the rows", w.order(w.DB, store.List{Limit: 9}), "before0 behind0 there0")
	check(w, "the row that was there", w.thing("there", 0).size, 1)
}

func withinRefused(w *world) {
	w.does(op(func(tx *store.Tx) { counts.Add(tx, &count{"full", math.MaxInt64}) }))
	err := w.commits(func(ctx context.Context, tx store.DB) error {
		before := tx.Update(ctx, puts(&thing{kind: "mine"}))
		if refused := tx.Update(ctx, fills(1)); retryproof.CodeOf(refused) != retryproof.CodeInvalid {
			return errors.Join(before, refused)
		}
		return before
	})
	if err != nil { // a driver may refuse at the commit
		w.invalid("the commit", err)
	}
	check(w, "the transaction's row", w.thing("mine", 0) != nil, err == nil)
	check(w, "the row of what was refused", describe(w.thing("beside", 0)), "nothing")
	check(w, "its sum", w.sum("before"), 0)
}

// case 75: a call of the database from inside a transaction happens by itself, or is refused. It does not
// wait for the transaction's end, which would wait for it.
func withinCalls(w *world) {
	w.does(puts(&thing{kind: "hot"}, &thing{kind: "other"}))
	grown := map[string]int64{}
	err := w.commits(func(ctx context.Context, tx store.DB) error {
		if err := tx.Update(ctx, op(func(tx *store.Tx) { grow(tx, "hot") })); err != nil || len(grown) > 0 {
			return err // the second time: a call below was faster than this transaction
		}
		for _, kind := range []string{"other", "hot"} {
			o := op(func(tx *store.Tx) { grow(tx, kind) })
			o.Wait = store.ShortWait
			ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
			defer cancel()
			if err := w.Update(ctx, o); err == nil {
				grown[kind]++
			} else {
				check(w, "what the refusal says", retryproof.OutcomeOf(err), retryproof.NotDone)
			}
			check(w, "the call came back by itself", ctx.Err(), nil)
		}
		return nil
	})
	check(w, "the transaction's error", err, nil)
	check(w, "the row beside it", w.thing("other", 0).size, grown["other"])
	check(w, "the row that both wanted", w.thing("hot", 0).size, grown["hot"]+1)
}

// case 30: one inserts a row and waits; another commits a later one; somebody lists; the first commits.
func committedLate(w *world) {
	want := "late1"
	err := w.commits(func(ctx context.Context, tx store.DB) error {
		err := tx.Update(ctx, puts(&thing{kind: "late", number: 1}))
		if err == nil && w.Update(ctx, puts(&thing{kind: "late", number: 2})) == nil { // a driver may let one writer in at a time
			want = "late1 late2"
			check(w, "before the first has committed", w.order(w.DB, store.List{Limit: 9}), "late2")
		}
		return err
	})
	check(w, "the transaction's error", err, nil)
	check(w, "afterwards", w.order(w.DB, store.List{Limit: 9}), want)
}
