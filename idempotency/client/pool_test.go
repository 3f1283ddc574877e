package client

import (
	"testing"

	"github.com/retryproof/retryproof/internal/testing/httppooltest"
)

// Every Transport in the process shares the default pool.
func TestDefaultBase_KeepsConnectionsOfConcurrentRequests(t *testing.T) {
	t.Parallel()
	httppooltest.Reuses(t, Config{}.withDefaults().Base, 64)
}
