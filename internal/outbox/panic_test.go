package outbox_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store/memory"
)

// panicking is a publisher with a bug.
type panicking struct{}

func (panicking) Send(context.Context, ...queue.Message) error {
	panic("assignment to entry in nil map")
}

func TestRelay_PanicInSendIsAFailure(t *testing.T) {
	t.Parallel()
	db := memory.New()
	if err := outbox.In(db, "shop").Publish(t.Context(), start, core.Event{ID: "ev_7", Group: "m1", At: time.Unix(1, 0)}); err != nil {
		t.Fatal(err)
	}
	relay, err := outbox.NewRelay(outbox.In(db, "shop"), panicking{}, outbox.Config{})
	if err != nil {
		t.Fatal(err)
	}
	_, err = relay.RunOnce(t.Context())
	if err == nil || !strings.Contains(err.Error(), "Send panicked: assignment to entry in nil map, at outbox_test.panicking.Send (panic_test.go:") {
		t.Errorf("got %v, want the panic and its place", err)
	}
	if s, err := outbox.In(db, "shop").Stats(t.Context()); s.Waiting != 1 || err != nil {
		t.Errorf("got %+v, %v, want the event to wait", s, err)
	}
}
