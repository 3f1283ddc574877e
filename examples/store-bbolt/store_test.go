package bboltstore_test

import (
	"context"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"

	bboltstore "github.com/retryproof/retryproof/examples/store-bbolt"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/storetest"
)

func TestStore(t *testing.T) {
	t.Parallel()
	storetest.Run(t, storetest.Traits{}, func(t *testing.T) storetest.Database {
		return open(t, filepath.Join(t.TempDir(), "store.db"))
	})
}

func open(t *testing.T, path string) storetest.Database {
	t.Helper()
	s, err := bboltstore.Open(path, storetest.Tables())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return storetest.Database{
		DB: s,
		Within: func(ctx context.Context, fn func(store.DB) error) error {
			return s.Transact(ctx, store.TxOptions{}, func(_ context.Context, tx *bbolt.Tx) error { return fn(s.Within(tx)) })
		},
		Reopen: func(t *testing.T) storetest.Database {
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			return open(t, path)
		},
	}
}
