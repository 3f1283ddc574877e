package memory_test

import (
	"context"
	"testing"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
	"github.com/retryproof/retryproof/store/storetest"
)

func TestStore(t *testing.T) {
	t.Parallel()
	storetest.Run(t, storetest.Traits{}, func(*testing.T) storetest.Database {
		m := memory.New()
		return storetest.Database{DB: m, Within: func(ctx context.Context, fn func(store.DB) error) error {
			return m.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx store.DB) error { return fn(tx) })
		}}
	})
}
