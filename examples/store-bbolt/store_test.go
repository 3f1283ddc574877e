package bboltstore_test

import (
	"path/filepath"
	"testing"

	bboltstore "github.com/retryproof/retryproof/examples/store-bbolt"
	"github.com/retryproof/retryproof/store/storetest"
)

func TestStore_Conformance(t *testing.T) {
	t.Parallel()
	storetest.Run(t, storetest.Traits{}, func(t *testing.T) storetest.Database {
		return open(t, filepath.Join(t.TempDir(), "store.db"))
	})
}

func open(t *testing.T, path string) storetest.Database {
	t.Helper()
	s, err := bboltstore.Open(path, storetest.Tables()...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })

	d := storetest.FromTransactor(s)
	d.Reopen = func(t *testing.T) storetest.Database {
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		return open(t, path)
	}
	return d
}
