package outbox_test

import (
	"context"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/worker"
)

// inOrder makes a relay's sends one at a time, so that a test can script them.
type inOrder struct{ clock.Clock }

func (inOrder) Go(f func()) { f() }

func (b *fixture) turn(ctx context.Context, r *outbox.Relay) (int, error) {
	return worker.Once(ctx, b.clock, r.RunOnce)
}
