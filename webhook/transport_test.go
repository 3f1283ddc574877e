package webhook

import (
	"testing"

	"github.com/retryproof/retryproof/internal/testing/httppooltest"
)

func TestDefaultTransport_DropsSilentConnection(t *testing.T) {
	t.Parallel()
	httppooltest.Run(t, publicTransport(1))
}
