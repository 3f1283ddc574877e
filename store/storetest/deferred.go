package storetest

import (
	"context"
	"errors"
	"fmt"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

var errDuplicate = errors.New("row already exists")

// deferredInsert returns an update that inserts t, or fails with errDuplicate if it exists. Like
// the update that records an idempotency key, it may be held back until COMMIT.
func deferredInsert(t *thing) store.Op {
	return store.Op{Now: at(1), Deferred: true, Decide: func(tx *store.Tx) error {
		if things.GetFresh(tx, store.S(t.kind), store.N(t.number)) != nil {
			return errDuplicate
		}
		things.Put(tx, t)
		return nil
	}}
}

// withOptions runs fn in a transaction. It applies opts only if d was created by [FromTransactor].
func (d Database) withOptions(ctx context.Context, opts store.TxOptions, fn func(store.DB) error) error {
	if d.transact == nil {
		return d.Within(ctx, fn)
	}
	return d.transact(ctx, opts, fn)
}

// deferredVisible tests that inserts that a driver holds back until COMMIT (Op.Deferred) are
// visible to later reads, lists and updates of the same transaction. It runs twice: a rollback must
// leave no rows, and a commit all five.
func deferredVisible(fx *fixture) {
	ctx := fx.Context()
	opts := store.TxOptions{Reads: []store.Key{key("a"), key("c")}}

	for _, result := range []error{errApplication, nil} {
		err := fx.withOptions(ctx, opts, func(tx store.DB) error {
			insert := func(kind string) error { return tx.Update(ctx, deferredInsert(&thing{kind: kind})) }

			check(fx, "insert a", insert("a"), nil)
			check(fx, "Read finds a", fx.read(tx, key("a"))[0] != nil, true)

			check(fx, "insert b", insert("b"), nil)
			check(fx, "List", fx.keys(tx), "a0 b0")

			check(fx, "insert c", insert("c"), nil)
			check(fx, "update c", tx.Update(ctx, growOp("c")), nil)

			check(fx, "insert d", insert("d"), nil)
			check(fx, "second insert of row d", insert("d"), errDuplicate)

			check(fx, "insert e", insert("e"), nil)
			return result
		})

		check(fx, "transaction error", err, result)
		want := ""
		if result == nil {
			want = "a0 b0 c0 d0 e0"
		}
		check(fx, "committed rows", fx.keys(fx.DB), want)
	}
}

// deferredDuplicate tests that an insert that is held back until COMMIT (Op.Deferred) never commits
// if its key exists. A driver may report the duplicate immediately or as a conflict at commit. If
// the row is listed in TxOptions.Reads, it must report it immediately, or the caller would retry
// the conflict forever.
func deferredDuplicate(fx *fixture) {
	ctx := fx.Context()
	fx.put(&thing{kind: "key", size: 1})

	for _, reads := range [][]store.Key{nil, {key("key")}} {
		err := fx.withOptions(ctx, store.TxOptions{Reads: reads}, func(tx store.DB) error {
			check(fx, "first write", tx.Update(ctx, putAll(&thing{kind: "order"})), nil)
			return tx.Update(ctx, deferredInsert(&thing{kind: "key", size: 2}))
		})

		conflict := reads == nil && retrytype.CodeOf(err) == retrytype.CodeConflict
		if !conflict && !errors.Is(err, errDuplicate) {
			fx.Errorf("with %d keys in TxOptions.Reads: got %v, want a duplicate key error", len(reads), err)
		}
		check(fx, "committed rows", fx.keys(fx.DB), "key0")
		check(fx, "existing row", fx.size("key"), 1)
	}
}

// concurrentDuplicates tests that only one of several concurrent transactions with the same key
// commits, with or without TxOptions.Lock. Each makes the same calls as retryproof.Once.
func concurrentDuplicates(fx *fixture) {
	for round, opts := range []store.TxOptions{
		{},
		{Lock: "key"},
		{Lock: "key", Isolation: store.RepeatableRead},
		{Isolation: store.Serializable},
	} {
		name := fmt.Sprint("key", round)
		opts.Reads = []store.Key{key(name)}

		won := concurrently(fx, 6, func(ctx context.Context, _ int, db Database) (bool, error) {
			err := db.withOptions(ctx, opts, func(tx store.DB) error { return incrementOnce(ctx, tx, name) })
			switch {
			case errors.Is(err, errDuplicate):
				return false, nil
			case retrytype.CodeOf(err) == retrytype.CodeInProgress:
				// Another transaction has the lock. A conflict makes concurrently try again.
				return false, store.Conflict(err)
			}
			return true, err
		})

		check(fx, name+": successful transactions", countTrue(won), 1)
		check(fx, name+": increments", fx.sum(name), 1)
	}
}

// incrementOnce imitates retryproof.Once in the transaction tx. If the row called name exists, it
// returns errDuplicate. Otherwise it increments the counter of that name and inserts the row.
func incrementOnce(ctx context.Context, tx store.DB, name string) error {
	rows, err := tx.Read(ctx, key(name))
	if err != nil {
		return err
	}
	if rows[0] != nil {
		return errDuplicate
	}

	if err := tx.Update(ctx, addOp(name, 1)); err != nil {
		return err
	}
	return tx.Update(ctx, deferredInsert(&thing{kind: name}))
}

// forUpdateRace tests that transactions with TxOptions.ForUpdate see their own changes and lose none
// of each other's, whether or not the driver locks early and holds the changes back until COMMIT.
func forUpdateRace(fx *fixture) {
	for round, isolation := range []store.Isolation{0, store.Serializable} {
		name := fmt.Sprint("locked", round)
		fx.put(&thing{kind: name})
		opts := store.TxOptions{Reads: []store.Key{key(name)}, ForUpdate: true, Isolation: isolation}
		increment := growOp(name)

		// Three transactions increment once and three increment twice, which makes 9.
		concurrently(fx, 6, func(ctx context.Context, i int, db Database) (bool, error) {
			return true, db.withOptions(ctx, opts, func(tx store.DB) error {
				if err := tx.Update(ctx, increment); err != nil || i%2 == 0 {
					return err
				}
				return tx.Update(ctx, increment)
			})
		})
		check(fx, name+": increments", fx.size(name), 9)
	}
}

// canceledTransaction tests that a transaction rolls back if its context is canceled before the
// commit, even though its function returns nil.
func canceledTransaction(fx *fixture) {
	ctx, cancel := context.WithCancel(fx.Context())
	defer cancel()

	err := fx.Within(ctx, func(tx store.DB) error {
		defer cancel()
		return tx.Update(ctx, putAll(&thing{kind: "canceled"}))
	})
	check(fx, "transaction failed", err != nil, true)
	fx.wantAbsent("row", "canceled")
	fx.put(&thing{kind: "canceled"}) // No lock is left behind.
}
