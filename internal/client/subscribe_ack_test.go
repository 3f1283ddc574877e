package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
)

// A snapshot erases the transaction of a and b. A duplicate of a then inserts the inbox row that stood for both.
func TestAck_KeepsAMessageWhoseWitnessWasInsertedAgain(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)

	var rewind func()
	armed, copies := false, 0
	restore := func(ctx context.Context, m retryproof.Message, next func(context.Context) error) error {
		if armed && m.Type == "a" {
			a.Clock.Advance(time.Millisecond)
			if copies++; copies == 1 {
				rewind = a.Snapshot()
			} else if copies == 2 {
				rewind()
			}
		}
		return next(ctx)
	}
	a.Must(a.Subscribe("billing", countingByType, retryproof.SubscriptionConfig{
		BatchSize:  2,
		Middleware: []retryproof.MessageMiddleware{restore},
	}))
	a.Must(a.PublishInTx(nil, ofTypes("warm", "warm", "warm", "warm", "warm")...)) // so that three are received together
	a.Drain()

	armed = true
	event := func(name string) retryproof.Event { return retryproof.Event{ID: name, Type: name, Group: "g"} }
	a.Must(a.PublishInTx(nil, event("a"), event("b"), event("a")))
	a.DrainFor(time.Minute)

	apptest.Equal(t, "the snapshot was restored", copies >= 2, true)
	a.WantBalance("a", 1)
	a.WantBalance("b", 1)
}

// Both messages are acknowledged together. The second one's commit says nothing about the first one's.
func TestAck_KeepsAMessageWhoseCommitWasLostBeforeTheNextOne(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)

	var rewind func()
	rewound := false
	restore := func(ctx context.Context, m retryproof.Message, next func(context.Context) error) error {
		switch {
		case m.Type == "a" && rewind == nil:
			rewind = a.Snapshot()
		case m.Type == "b" && !rewound:
			rewind()
			rewound = true
		}
		return next(ctx)
	}
	a.Must(a.Subscribe("billing", countingByType, retryproof.SubscriptionConfig{
		Middleware: []retryproof.MessageMiddleware{restore},
	}))
	a.Must(a.PublishInTx(nil, ofTypes("warm", "warm", "warm", "warm", "warm")...))
	a.Drain()

	a.Must(a.PublishInTx(nil, retryproof.Event{Type: "a", Group: "g"}, retryproof.Event{Type: "b", Group: "g"}))
	a.DrainFor(time.Minute)

	apptest.Equal(t, "the snapshot was restored", rewound, true)
	a.WantBalance("a", 1)
	a.WantBalance("b", 1)
}
