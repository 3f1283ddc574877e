package drivers

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
)

// beforeCommitDB calls hook between a transaction's function and its COMMIT.
type beforeCommitDB struct {
	store.Transactor[pgx.Tx]
	hook func()
}

func (db *beforeCommitDB) Transact(
	ctx context.Context, opts store.TxOptions, f func(context.Context, pgx.Tx) error,
) error {
	return db.Transactor.Transact(ctx, opts, func(ctx context.Context, tx pgx.Tx) error {
		defer db.hook()
		return f(ctx, tx)
	})
}

func TestFenced_LeaveCannotOvertakeApplicationTransaction(t *testing.T) {
	t.Parallel()
	db := openPostgres(t, postgres.Config{LockTimeout: time.Second, Tables: region.Tables()})

	hooked := &beforeCommitDB{Transactor: db}
	homes := region.Homes{Regions: []string{"R1"}}
	fence := region.NewFenced(hooked, region.Fence{Here: "R1", Homes: homes})
	hooked.hook = func() {
		if err := fence.Leave(t.Context(), "ann", "R2"); retrytype.CodeOf(err) != retrytype.CodeConflict {
			t.Errorf("Leave before COMMIT: got %v, want CodeConflict", err)
		}
	}

	// The first transaction inserts the caller's row; the second finds it.
	ctx := region.WithCaller(t.Context(), "ann")
	for range 2 {
		err := fence.Transact(ctx, store.TxOptions{}, func(context.Context, pgx.Tx) error { return nil })
		if err != nil {
			t.Fatal(err)
		}
	}
}
