package webhook

import (
	"testing"

	"github.com/retryproof/retryproof/internal/testing/httppooltest"
)

func TestDefaultTransport_DropsSilentConnection(t *testing.T) {
	t.Parallel()
	httppooltest.Run(t, publicTransport(1))
}

// Concurrency applies to each endpoint, so a host with several endpoints gets a multiple of it.
func TestDefaultTransport_KeepsConnectionsForEndpointsOnOneHost(t *testing.T) {
	t.Parallel()
	config := Config{}.withDefaults()
	httppooltest.Reuses(t, config.Transport, 20*config.Concurrency)
}
