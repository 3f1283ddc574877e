package embedded_test

import (
	"math"
	"testing"

	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/queue/nats/embedded"
)

func TestStart_AcceptsTheLargestSettings(t *testing.T) {
	t.Parallel()
	config := embedded.Config{Dir: t.TempDir(), SyncInterval: math.MaxInt64, MaxStoreBytes: math.MaxInt64}
	q := dial(t, start(t, config), nats.Config{})
	send(t, q, message("a", "ann"))
	ack(t, q, next(t, q), true)
}
