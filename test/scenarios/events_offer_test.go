package scenarios

// These tests cover messages that the relay cannot offer in memory, and leases that no handler uses.

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/store"
)

// The offer expires during the move, and giving the message back takes as long as the move.
func TestPickup_SlowCommitsCostNoVisibilityTimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newPickup(t)
		w := p.worker()
		w.Database.Intercept = func(name string, call func() error) error {
			if name == "queue.send" || name == "queue.give_back" {
				apptest.Elapse(1500 * time.Millisecond)
			}
			return call()
		}
		w.Background()
		p.Pass(20 * time.Second)

		p.publish("a", "")
		p.Pass(5 * time.Second)
		p.wantHandled("a#1")
	})
}

// pooledDB has a pool of four connections, of which subscriptions may use two.
type pooledDB struct{ hintedDB }

func (d pooledDB) ConnectionPool() (pool any, size int) { return d.FaultyDB, 4 }

func TestPickup_SubscriptionWithoutAConnectionDoesNotHoldTheRelay(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newPickup(t)
		p.onMessage = func(retryproof.Message) error {
			apptest.Elapse(20 * time.Second)
			return nil
		}

		w := p.Replica(apptest.SystemClock)
		var err error
		w.Client, err = retryproof.New(pooledDB{hintedDB{w.Database, &p.receivers}}, apptest.QuietConfig(t))
		w.Must(err)
		w.Must(w.Subscribe("billing", p.handle))
		w.Database.Intercept = func(name string, call func() error) error {
			if name == "queue.ack" { // meanwhile, a helper of the loop takes the next message
				apptest.Elapse(time.Second)
			}
			return call()
		}
		w.Background()
		p.Pass(20 * time.Second)

		// Once a has been handled, b and c hold the connections, d waits for one, and the loop sleeps.
		for _, id := range []string{"a", "b", "c", "d"} {
			p.publish(id, "")
			p.Pass(5500 * time.Millisecond)
		}
		p.wantHandled("a#1", "b#1", "c#1")

		for _, id := range []string{"e", "f"} {
			p.publish(id, "")
			p.Pass(300 * time.Millisecond)
		}
		stats, err := outbox.In(p.Database, "shop").Stats(t.Context())
		p.Must(err)
		apptest.Equal(t, "events in the outbox", stats.Waiting, 0)

		p.Pass(2 * time.Minute)
		apptest.Equal(t, "handled events", len(p.handled), 6)
	})
}

// Messages that were given back have the same sequence number, and can then be received together.
func TestPickup_GivenBackMessagesHaveDistinctReceipts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newPickup(t)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()

		w := p.worker()
		w.Database.Intercept = func(name string, call func() error) error {
			switch name {
			case "queue.receive": // the messages stay in the queue
				return store.Unavailable(apptest.ErrBoom)
			case "queue.send":
				defer apptest.Elapse(1500 * time.Millisecond) // the offer expires
			}
			return call()
		}
		go func() { w.Must(w.Client.Run(ctx)) }()
		p.Pass(20 * time.Second)

		for _, id := range []string{"a", "b"} {
			p.publish(id, "")
			p.Pass(20 * time.Second)
		}
		stop()
		p.Pass(time.Second)

		q := &outbox.Queue{DB: p.Database, Service: "shop", Clock: clock.System(), Rand: rand.NewPCG(1, 2)}
		deliveries, err := q.Receive(t.Context(), "shop/billing", 10, 0)
		p.Must(err)
		if len(deliveries) != 2 {
			t.Fatalf("got %d deliveries, want 2", len(deliveries))
		}
		if deliveries[0].Receipt == deliveries[1].Receipt {
			t.Errorf("both deliveries have the receipt %q", deliveries[0].Receipt)
		}

		acknowledged, err := q.Ack(t.Context(), deliveries...)
		p.Must(err)
		apptest.Equal(t, "acknowledged", acknowledged, true)
	})
}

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

		// The relay does not offer so large a message, so the subscription leases it.
		p.Must(p.PublishInTx(nil, retryproof.Event{ID: "event-a", Type: "paid", Body: make([]byte, 20_000)}))
		running.Wait()
		p.wantHandled()

		p.worker().Background()
		p.Pass(5 * time.Second) // much less than the visibility timeout
		apptest.Equal(t, "handled events", len(p.handled), 1)
	})
}
