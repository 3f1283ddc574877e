package dynamodb

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/retryproof/retryproof/internal/buffered"
	"github.com/retryproof/retryproof/store"
)

// Tx is an application transaction. DynamoDB has no interactive transactions, so the actions passed
// to [Tx.Add] and the writes made through [Store.Within] are buffered and sent together at commit.
type Tx struct {
	rows store.DB
	mu   sync.Mutex
	app  application
}

// application holds the actions of [Tx.Add] and [Tx.AddOptimistic].
type application struct{ required, optimistic []types.TransactWriteItem }

// Add adds Put, Update, Delete or ConditionCheck actions on any table in the same account and
// Region. DynamoDB allows 100 actions, including the store's, and at most one per item.
//
// Their conditions are rules, such as "the order does not exist yet". If one does not hold, the
// transaction fails with CodeStateChanged and a [ConditionError], and does not run again.
func (tx *Tx) Add(actions ...types.TransactWriteItem) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.app.required = append(tx.app.required, actions...)
}

// AddOptimistic is like [Tx.Add] for optimistic locking: each condition checks that an item is unchanged
// since this run of the transaction read it. If one does not hold, the transaction fails with
// CodeConflict, so that retryproof.Client runs it again. Add such a condition for every item that you
// read, or a concurrent change goes undetected.
func (tx *Tx) AddOptimistic(actions ...types.TransactWriteItem) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.app.optimistic = append(tx.app.optimistic, actions...)
}

// ConditionError identifies the first action of [Tx.Add] whose condition did not hold. Nothing was
// written. Find it with errors.As.
type ConditionError struct {
	// Index is the action's position among all those passed to Add, from 0.
	Index int

	// Item is the stored item, if the action sets ReturnValuesOnConditionCheckFailure.
	Item map[string]types.AttributeValue
}

// Error names the action, but not the contents of the item.
func (e *ConditionError) Error() string {
	return fmt.Sprintf("dynamodb: the condition of action %d of Tx.Add failed", e.Index)
}

// Within implements [store.Transactor]: it returns a DB whose writes are buffered in tx until
// commit. Reads through that DB see its earlier writes.
func (s *Store) Within(tx *Tx) store.DB { return tx.rows }

// Transact implements [store.Transactor]: it runs f and then commits the buffered writes in one
// TransactWriteItems call. It fails with CodeConflict if a row that f read has changed.
// TxOptions.Lock is ignored: concurrent duplicates both run, and only one commits.
func (s *Store) Transact(ctx context.Context, _ store.TxOptions, f func(ctx context.Context, tx *Tx) error) error {
	tx := &Tx{}
	run := func(rows store.DB) error {
		tx.rows = rows
		return f(store.ContextWithTx(ctx, s, tx), tx)
	}
	// The callback commits. It gets the rows that f read, and the writes that f buffered.
	return buffered.Transact(s.db, &s.db.Instance, run, func(read map[store.Key]store.Row, writes []store.Write) error {
		session := s.db.session(0)
		if err := session.verify(ctx, onlyRead(read, writes)); err != nil {
			return err
		}
		err := session.write(ctx, writes, tx.app)

		// A failed condition of the application may be due to a duplicate of this request that
		// committed first. DynamoDB need not report every failed condition, so read the rows again:
		// if one has changed, the caller must retry and replay the duplicate's result.
		if _, failed := errors.AsType[*ConditionError](err); failed {
			if err := s.db.session(0).verify(ctx, read); err != nil {
				return err
			}
		}
		return err
	})
}

// onlyRead returns the rows in read that need a separate check at commit. It omits those that are
// inserted, or written in a versioned table, because the condition of that write already verifies
// them.
func onlyRead(read map[store.Key]store.Row, writes []store.Write) map[store.Key]store.Row {
	rest := maps.Clone(read)
	for _, w := range writes {
		if w.Key.Table.Sums {
			continue
		}
		if w.Insert || w.Key.Table.Versioned() {
			delete(rest, w.Key)
		}
	}
	return rest
}

// verify reads the rows in read again, and returns store.ErrRaced if one has changed. Because the
// session has now read those rows, its later write also fails if one of them changes.
func (s *session) verify(ctx context.Context, read map[store.Key]store.Row) error {
	if len(read) == 0 {
		return nil
	}

	keys := slices.Collect(maps.Keys(read))
	rows, err := s.Read(ctx, keys)
	if err != nil {
		return err
	}
	for i, k := range keys {
		if !slices.Equal(rows[i], read[k]) {
			return store.ErrRaced
		}
	}
	return nil
}
