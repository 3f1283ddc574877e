package dynamodb

import (
	"context"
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
	rows       store.DB
	mu         sync.Mutex
	appActions []types.TransactWriteItem
}

// Add adds Put, Update, Delete or ConditionCheck actions on any table in the same account and
// Region. Add a condition for every item that you read, or a concurrent change goes undetected.
// DynamoDB allows 100 actions, including the store's, and at most one per item.
func (tx *Tx) Add(actions ...types.TransactWriteItem) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.appActions = append(tx.appActions, actions...)
}

// Within implements [store.Transactor]: it returns a DB whose writes are buffered in tx until
// commit. Reads through that DB see its earlier writes.
func (s *Store) Within(tx *Tx) store.DB { return tx.rows }

// Transact implements [store.Transactor]: it runs f and then commits the buffered writes in one
// TransactWriteItems call. It fails with CodeConflict if a row that f read has changed or a
// condition added with [Tx.Add] fails. In the latter case the error wraps DynamoDB's
// TransactionCanceledException. TxOptions.Lock is ignored: concurrent duplicates both run, and only
// one commits.
func (s *Store) Transact(ctx context.Context, _ store.TxOptions, f func(ctx context.Context, tx *Tx) error) error {
	tx := &Tx{}
	run := func(rows store.DB) error {
		tx.rows = rows
		return f(store.ContextWithTx(ctx, s, tx), tx)
	}
	return buffered.Transact(s.db, &s.db.Instance, run, func(read map[store.Key]store.Row, writes []store.Write) error {
		session := s.db.session(0)
		if keys := slices.Collect(maps.Keys(read)); len(keys) > 0 {
			rows, err := session.Read(ctx, keys)
			if err != nil {
				return err
			}
			for i, k := range keys {
				if !slices.Equal(rows[i], read[k]) {
					return store.ErrRaced
				}
			}
		}
		return session.write(ctx, writes, tx.appActions)
	})
}
