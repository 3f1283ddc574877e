package delivery_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/notify/delivery"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/store/memory"
)

// mailServer accepts each message immediately, and replies after a delay.
type mailServer struct {
	delay  time.Duration
	copies int
}

func (m *mailServer) Send(ctx context.Context, _ push.Notification) (push.Receipt, error) {
	m.copies++
	return push.Receipt{}, clock.System().Sleep(ctx, m.delay)
}

func TestSend_LimitsVisibleCopies(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		delay     time.Duration
		collapses bool
		want      int
	}{{5 * time.Second, false, 1}, {time.Hour, false, 3}, {time.Hour, true, 9}} {
		synctest.Test(t, func(t *testing.T) {
			server := &mailServer{delay: test.delay}
			channel := delivery.Channel{Provider: server, Direct: true, Collapses: test.collapses}
			sender, err := delivery.New(delivery.Config{DB: memory.New(), Channels: map[string]delivery.Channel{"smtp": channel}})
			if err != nil {
				t.Fatal(err)
			}

			for range 9 {
				err = sender.Send(t.Context(), note)
			}
			if server.copies != test.want {
				t.Errorf("%+v: got %d copies and %v", test, server.copies, err)
			}
		})
	}
}
