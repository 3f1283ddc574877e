package client_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/store"
)

func TestSubscribe_SkipsAnEventThatASnapshotHasErased(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)

	var rewind func()
	restore := func(ctx context.Context, _ retryproof.Message, next func(context.Context) error) error {
		rewind()
		return next(ctx)
	}
	a.Must(a.Subscribe("billing", countingByType, retryproof.SubscriptionConfig{
		Middleware: []retryproof.MessageMiddleware{restore},
	}))
	a.Drain()

	rewind = a.Snapshot()
	a.Must(a.PublishInTx(nil, ofTypes("paid")...))
	a.DrainFor(time.Minute)
	a.WantBalance("paid", 0)
}

func TestSubscribe_LostLeaseIsNoFailureOfItsMessages(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 100} {
		t.Run(fmt.Sprint("BatchSize ", size), func(t *testing.T) {
			a := apptest.NewApp(t)
			other := a.Replica()
			for _, p := range []*apptest.App{a, other} {
				p.Must(p.Subscribe("billing", countingByType, retryproof.SubscriptionConfig{BatchSize: size}))
			}
			handle := func(prefix string) {
				a.Must(a.PublishInTx(nil, ungrouped(20, prefix)...))
				a.Drain()
			}
			handle("a")

			a.Database.On("queue.receive", func(call func() error) error {
				defer other.Drain()
				defer a.Clock.Advance(31 * time.Second)
				return call()
			})
			handle("b")
			a.WantEvent("inbox late")
			apptest.Equal(t, "a message has failed", slices.Contains(a.Events, "inbox failed"), false)

			handle("c")
			a.WantBalance("paid", 60)
			apptest.Equal(t, "the batches have kept their size", len(a.Database.LastTx.Load().Reads) > min(size, 10), true)
		})
	}
}

func TestRelay_DoesNotBringBackEventsThatASnapshotHasErased(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	a.Must(a.Subscribe("billing", countingByType))
	a.Must(a.PublishInTx(nil, ungrouped(100, "a")...)) // so that the next batch is too large for a direct move
	a.Drain()

	rewind := a.Snapshot()
	a.Must(a.PublishInTx(nil, ungrouped(20, "b")...))
	a.Database.On("queue.send", func(call func() error) error {
		rewind()
		return call()
	})
	a.DrainFor(time.Minute)
	a.WantBalance("paid", 100)
}

func TestSubscribe_LostLeaseIsNoFailureOfARedelivery(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)

	var rewind func()
	restore := func(ctx context.Context, m retryproof.Message, next func(context.Context) error) error {
		if m.Attempt == 1 {
			return apptest.ErrBoom
		}
		rewind()
		a.Events = nil
		return next(ctx)
	}
	a.Must(a.Subscribe("billing", countingByType, retryproof.SubscriptionConfig{
		Middleware: []retryproof.MessageMiddleware{restore},
	}))
	a.Drain()

	rewind = a.Snapshot()
	a.Must(a.PublishInTx(nil, ofTypes("paid")...))
	a.DrainFor(10 * time.Second)

	a.WantBalance("paid", 0)
	a.WantEvent("inbox late")
	apptest.Equal(t, "the message has failed", slices.Contains(a.Events, "inbox failed"), false)
}

// Three such attempts in a row would dead-letter a message that has used up its attempts.
func TestSubscribe_LostLeaseIsNoCrash(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	other := a.Replica()

	outage := apptest.ErrBoom
	for _, p := range []*apptest.App{a, other} {
		p.Must(p.Subscribe("billing", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
			return cmp.Or(outage, countingByType(ctx, tx, m))
		}))
	}
	a.Must(a.PublishInTx(nil, ofTypes("paid")...))
	a.Drain()
	a.Clock.Advance(time.Minute)

	a.Database.On("queue.receive", func(call func() error) error {
		err := call()
		a.Clock.Advance(31 * time.Second)
		other.Drain()
		a.Clock.Advance(time.Minute)
		outage = nil
		return err
	})
	a.DrainFor(time.Minute)

	a.WantEvent("inbox late")
	a.WantBalance("paid", 1)
	apptest.Equal(t, "a crash is reported", strings.Contains(a.Logs.String(), "never ended"), false)
}
