package scenarios

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/store"
)

func TestBurst_StartsFurtherWorkersBeforeItsFirstBatchEnds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := apptest.NewApp(t, apptest.SystemClock)
		publish := func(n int) {
			events := make([]retryproof.Event, n)
			for i := range events {
				events[i] = retryproof.Event{Type: "paid", Group: fmt.Sprint("order-", i)}
			}
			a.Must(a.PublishInTx(nil, events...))
		}

		var slow atomic.Bool
		var running atomic.Int64
		handle := func(context.Context, store.DB, retryproof.Message) error {
			if slow.Load() {
				running.Add(1)
				defer running.Add(-1)
				apptest.Elapse(2 * time.Millisecond)
			}
			return nil
		}
		a.Must(a.Subscribe("billing", handle, retryproof.SubscriptionConfig{Concurrency: 4}))
		a.Background()

		// Quick messages let the batches grow to 100, which then take 200 ms each.
		publish(500)
		a.Pass(10 * time.Second)
		slow.Store(true)

		publish(500)
		a.Pass(51 * time.Millisecond)
		apptest.Equal(t, "running handlers", running.Load(), 4)
	})
}
