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

// Tx is a transaction of yours. DynamoDB keeps none open: what is written through [Store.Within] and the
// actions that you add are kept, and go to DynamoDB together at the end.
type Tx struct {
	rows store.DB
	mu   sync.Mutex
	own  []types.TransactWriteItem
}

// Add adds actions on your own items to the transaction: Put, Update, Delete or ConditionCheck, in any table
// of the account and Region. What you have read for them yourself needs a condition, or somebody may
// change it meanwhile. DynamoDB takes 100 actions in all, those of Within included, and two on one item
// never.
func (tx *Tx) Add(actions ...types.TransactWriteItem) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.own = append(tx.own, actions...)
}

// Within gives the store inside your transaction. It sees what the transaction has written through it.
func (s *Store) Within(tx *Tx) store.DB { return tx.rows }

// Transact runs f, and commits what it has written and added when f returns nil. An error of f is
// returned as it is, and nothing was written. When a condition of yours does not hold, or somebody has
// changed what was read, nothing was written and the error is CodeConflict, with DynamoDB's
// TransactionCanceledException in it. Nobody waits for anybody, so that the name does nothing: of two that
// run under one name and write the same row, one gets CodeConflict.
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
		return session.write(ctx, writes, tx.own)
	})
}
