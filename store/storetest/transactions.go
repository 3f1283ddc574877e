package storetest

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// inTransaction runs fn in an application transaction and retries conflicts.
func (fx *fixture) inTransaction(fn func(ctx context.Context, tx store.DB) error) error {
	_, err := retryConflicts(fx, func(ctx context.Context) (bool, error) {
		return true, fx.Within(ctx, func(tx store.DB) error { return fn(ctx, tx) })
	})
	return err
}

// transactionRace tests that none of 20 concurrent transactions that increment one row is lost.
func transactionRace(fx *fixture) {
	fx.put(&thing{kind: "hot"})
	concurrently(fx, 20, func(ctx context.Context, _ int, db Database) (bool, error) {
		return true, db.Within(ctx, func(tx store.DB) error {
			return tx.Update(ctx, growOp("hot"))
		})
	})
	check(fx, "updates", fx.size("hot"), 20)
}

// within tests a transaction's isolation: it sees its own writes, other callers do not, and a
// failed update inside it changes nothing. It runs twice. end is what the transaction's function
// returns, so the first run rolls back and the second commits.
func within(fx *fixture) {
	for _, end := range []error{errApplication, nil} {
		err := fx.inTransaction(func(ctx context.Context, tx store.DB) error {
			err := tx.Update(ctx, op(func(tx *store.Tx) {
				things.Put(tx, &thing{kind: "own", size: 1, due: at(1)})
				counts.Add(tx, &count{"own", 1})
			}))
			if err != nil {
				return err
			}

			// In the run that commits, check that a read outside the transaction does not see the row
			// yet. A driver may instead reject that read.
			if end == nil {
				if outside, err := fx.Read(ctx, key("own")); err == nil && outside[0] != nil {
					fx.Error("uncommitted row is visible outside the transaction")
				}
			}

			rejected := tx.Update(ctx, store.Op{Now: at(1), Decide: func(tx *store.Tx) error {
				grow(tx, "own")
				return errApplication
			}})
			got, err := tx.Read(ctx, key("own"))
			if err == nil {
				check(fx, "Update returns the error of Decide", errors.Is(rejected, errApplication), true)
				check(fx, "size column read inside the transaction", things.Decode("", got[0]).size, 1)
				check(fx, "rows listed inside the transaction", fx.order(tx, store.List{Limit: 9, Index: "due"}), "own0")
			}
			return errors.Join(err, end)
		})
		check(fx, "application error is returned", errors.Is(err, errApplication), end != nil)
		check(fx, "row is committed", fx.thing("own", 0) != nil, end == nil)
		check(fx, "counter increment is committed", fx.sum("own") == 1, end == nil)
	}
}

// withinPanics tests that a panic in a transaction reaches the caller and rolls the transaction
// back.
func withinPanics(fx *fixture) {
	got := func() (got any) {
		defer func() { got = recover() }()
		return fx.inTransaction(func(ctx context.Context, tx store.DB) error {
			if err := tx.Update(ctx, putAll(&thing{kind: "own"})); err != nil {
				return err
			}
			panic("mine")
		})
	}()
	check(fx, "recovered panic", got, any("mine"))
	fx.wantAbsent("row", "own")
	fx.put(&thing{kind: "own"}) // No lock is left behind.
}

// lateCall tests that a write after the transaction has ended fails instead of being silently lost.
func lateCall(fx *fixture) {
	for _, end := range []error{nil, errApplication} {
		var ended store.DB
		err := fx.inTransaction(func(_ context.Context, tx store.DB) error { ended = tx; return end })
		check(fx, "application error is returned", errors.Is(err, end), true)
		if ended.Update(fx.Context(), putAll(&thing{kind: "late"})) == nil {
			fx.Error("Update succeeded after the transaction ended")
		}
	}
	fx.wantAbsent("row", "late")
}

// withinDuplicate tests that inserting a duplicate key does not abort the surrounding transaction.
func withinDuplicate(fx *fixture) {
	fx.put(&thing{kind: "there", size: 1})
	err := fx.inTransaction(func(ctx context.Context, tx store.DB) error {
		before := tx.Update(ctx, putAll(&thing{kind: "before"}))
		exists, err := insertIfAbsent(ctx, tx, "there", 9)
		check(fx, "duplicate key is detected", exists || err != nil, true)
		return errors.Join(before, err, tx.Update(ctx, putAll(&thing{kind: "behind"})))
	})
	check(fx, "transaction error", err, nil)
	check(fx, "rows", fx.keys(fx.DB), "before0 behind0 there0")
	check(fx, "existing row", fx.size("there"), 1)
}

// failedUpdateInTx tests that an update that overflows a counter inside a transaction leaves none
// of its writes. The driver may reject only that update, and commit the earlier one, or reject the
// whole transaction.
func failedUpdateInTx(fx *fixture) {
	fx.mustUpdate(addOp("full", math.MaxInt64))
	err := fx.inTransaction(func(ctx context.Context, tx store.DB) error {
		before := tx.Update(ctx, putAll(&thing{kind: "mine"}))
		if rejected := tx.Update(ctx, addToSums(1)); retrytype.CodeOf(rejected) != retrytype.CodeInvalid {
			return errors.Join(before, rejected)
		}
		return before
	})
	if err != nil { // A driver may detect the overflow only at commit.
		fx.wantInvalid("the commit", err)
	}
	check(fx, "row written before the failed update is committed", fx.thing("mine", 0) != nil, err == nil)
	fx.wantAbsent("row of the failed update", "beside")
	check(fx, "counter incremented by the failed update", fx.sum("before"), 0)
}

// reentry tests a call on the database from inside one of its transactions. The call must run
// independently or be rejected, because waiting for the transaction would deadlock.
func reentry(fx *fixture) {
	fx.put(&thing{kind: "hot"}, &thing{kind: "other"})
	grown := map[string]int64{}
	err := fx.inTransaction(func(ctx context.Context, tx store.DB) error {
		if err := tx.Update(ctx, growOp("hot")); err != nil || len(grown) > 0 {
			return err // On a rerun, the calls below have already been made.
		}
		for _, kind := range []string{"other", "hot"} {
			o := growOp(kind)
			o.Wait = store.ShortWait
			ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
			defer cancel()
			if err := fx.Update(ctx, o); err == nil {
				grown[kind]++
			} else {
				check(fx, "outcome of a database call rejected inside a transaction", retrytype.OutcomeOf(err), retrytype.NotDone)
			}
			check(fx, "context error after a database call inside a transaction", ctx.Err(), nil)
		}
		return nil
	})
	check(fx, "transaction error", err, nil)
	check(fx, "other row", fx.size("other"), grown["other"])
	check(fx, "contended row", fx.size("hot"), grown["hot"]+1)
}

// committedLate tests that List returns a row even if it was committed after a row with a higher
// key had been listed.
func committedLate(fx *fixture) {
	want := "late1"
	err := fx.inTransaction(func(ctx context.Context, tx store.DB) error {
		err := tx.Update(ctx, putAll(&thing{kind: "late", number: 1}))
		// A single-writer driver rejects the second update.
		if err == nil && fx.Update(ctx, putAll(&thing{kind: "late", number: 2})) == nil {
			want = "late1 late2"
			check(fx, "rows listed before the transaction commits", fx.keys(fx.DB), "late2")
		}
		return err
	})
	check(fx, "transaction error", err, nil)
	check(fx, "rows listed after the transaction commits", fx.keys(fx.DB), want)
}
