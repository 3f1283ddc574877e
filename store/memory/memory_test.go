package memory_test

import (
	"testing"

	"github.com/retryproof/retryproof/store/memory"
	"github.com/retryproof/retryproof/store/storetest"
)

func TestStore_Conformance(t *testing.T) {
	t.Parallel()
	storetest.Run(t, storetest.Traits{}, func(*testing.T) storetest.Database {
		return storetest.FromTransactor(memory.New())
	})
}
