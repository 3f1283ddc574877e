package stripe

import (
	"net/http"
	"testing"

	"github.com/retryproof/retryproof/internal/testing/httppooltest"
)

func TestDefaultTransport_DropsSilentConnection(t *testing.T) {
	t.Parallel()
	transport := noRetryClient(nil, "").Transport.(noRetryTransport)
	httppooltest.Run(t, transport.base.(*http.Transport))
}
