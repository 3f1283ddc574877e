package outbox_test

import (
	"context"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/queue"
)

// panicking is a publisher with a bug.
type panicking struct{}

func (panicking) Send(context.Context, ...queue.Message) error {
	panic("assignment to entry in nil map")
}

func TestRelay_PanicInSendIsAFailure(t *testing.T) {
	b := newFixture(t)
	b.insert("m1", "e1")
	b.queue = func(ctx context.Context, m queue.Message) error { return panicking{}.Send(ctx, m) }
	_, err := b.turn(t.Context(), b.relay(outbox.Config{}))
	if err == nil || !strings.Contains(err.Error(), "Send panicked: assignment to entry in nil map, at outbox_test.panicking.Send (panic_test.go:") {
		t.Errorf("got %v, want the panic and its place", err)
	}
	b.wantStats(1, 0)
}
