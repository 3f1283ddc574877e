package scenarios

// These tests cover leases that no handler uses.

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/store"
)

// interruptibleDB reports a commit as unconfirmed if its context ends first, as the SQL drivers do.
type interruptibleDB struct{ hintedDB }

func (d interruptibleDB) Update(ctx context.Context, op store.Op) error {
	err := d.hintedDB.Update(ctx, op)
	if err == nil && ctx.Err() != nil {
		return store.Unconfirmed(ctx.Err())
	}
	return err
}

func TestPickup_ShutdownDuringTheLeaseDelaysNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newPickup(t)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()

		old := p.Replica(apptest.SystemClock)
		var err error
		old.Client, err = retryproof.New(interruptibleDB{hintedDB{old.Database, &p.receivers}}, apptest.QuietConfig(t))
		old.Must(err)
		old.Must(old.Subscribe("billing", p.handle))
		old.Database.Intercept = func(name string, call func() error) error {
			err := call()
			if name == "queue.receive" {
				stop()
				apptest.Elapse(pickupRoundTrip)
			}
			return err
		}
		var running sync.WaitGroup
		running.Go(func() { old.Must(old.Client.Run(ctx)) })
		p.Pass(20 * time.Second)

		p.publish("a", "order-1")
		running.Wait()
		p.wantHandled()

		p.worker().Background()
		p.Pass(5 * time.Second) // much less than the visibility timeout
		p.wantHandled("a#1")
	})
}
