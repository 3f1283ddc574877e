package inbox_test

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
)

// does makes the bench's queue one with other features.
func (b *bench) does(change func(*queue.Features)) {
	b.t.Helper()
	f := queuememory.SQSFIFO()
	change(&f)
	q, err := queuememory.New(b.clock, queuememory.Config{Features: &f})
	if err != nil {
		b.t.Fatal(err)
	}
	b.Queue = q
}

func TestABudgetMustFitADeliveryThatCannotBeExtended(t *testing.T) {
	b := newBench(t)
	for _, c := range []struct {
		timeout time.Duration
		extends bool
		config  inbox.Config
		fits    bool
	}{
		{30 * time.Second, false, inbox.Config{Budget: 30*time.Second - 1}, true},
		{30 * time.Second, false, inbox.Config{Budget: 30 * time.Second}, false},
		{30 * time.Second, false, inbox.Config{Batch: 10, Budget: 3*time.Second - 1}, true},
		{30 * time.Second, false, inbox.Config{Batch: 10, Budget: 3 * time.Second}, false},
		{30 * time.Second, false, inbox.Config{Batch: 64}, true},
		{4, false, inbox.Config{}, false},
		{30 * time.Second, true, inbox.Config{Budget: time.Hour}, true},
	} {
		b.does(func(f *queue.Features) { f.Visibility, f.ExtendsVisibility = c.timeout, c.extends })
		if _, err := inbox.NewConsumer(b, nil, nil, c.config); (err == nil) != c.fits {
			t.Errorf("timeout %v, extended %v, batch %d, budget %v: got %v, want accepted %v", c.timeout, c.extends, c.config.Batch, c.config.Budget, err, c.fits)
		}
	}
}

// works takes a minute over each message, and lets the loop of ExtendOnce run meanwhile.
func (b *bench) works(c **inbox.Consumer, loop bool) inbox.Handler {
	return func(ctx context.Context, d queue.Delivery) (inbox.Apply, error) {
		for range 60 {
			b.clock.Advance(time.Second)
			if loop {
				if _, err := (*c).ExtendOnce(ctx); err != nil {
					b.t.Error(err)
				}
			}
			if ds, err := b.Receive(ctx, 10); len(ds) > 0 && loop || err != nil {
				b.t.Errorf("another worker got %v, %v while %s was handled, want nothing", ds, err, d.ID)
			}
		}
		return b.credit(ctx, d)
	}
}

func TestAHandlerThatIsSlowerThanTheVisibilityTimeoutKeepsItsMessages(t *testing.T) {
	b := newBench(t)
	b.send("ev_1", "ev_2")
	var c *inbox.Consumer
	c = b.consumer(b.works(&c, true), inbox.Config{Batch: 2, Budget: 2 * time.Minute})
	if n, err := c.RunOnce(context.Background()); n != 2 || err != nil {
		t.Errorf("got %d, %v, want both applied and deleted, the one that waited too", n, err)
	}
	if n, err := c.ExtendOnce(context.Background()); n != 0 || err != nil {
		t.Errorf("afterwards: got %d, %v, want nothing to extend", n, err)
	}
}

// case: the loop was forgotten.
func TestWithoutExtendOnceTheMessageComesAgainAndHasItsEffectOnce(t *testing.T) {
	b := newBench(t)
	b.send("ev_1")
	var c *inbox.Consumer
	c = b.consumer(b.works(&c, false), inbox.Config{Budget: 2 * time.Minute})
	if n, err := c.RunOnce(context.Background()); n != 0 || err == nil {
		t.Errorf("got %d, %v, want its delivery to have ended", n, err)
	}
	b.clock.Advance(time.Minute)
	quick := b.consumer(b.credit, inbox.Config{})
	if n, err := quick.RunOnce(context.Background()); n != 1 || err != nil || b.seen["repeat"] != 1 {
		t.Errorf("the next delivery: got %d, %v and %v, want a repeat", n, err, b.seen)
	}
}

func TestAMessageWhoseHandlerIsGoneIsNotExtendedForEver(t *testing.T) {
	b := newBench(t)
	b.send("ev_1", "ev_2")
	c := b.consumer(func(context.Context, queue.Delivery) (inbox.Apply, error) {
		runtime.Goexit() // the second is never handled
		return inbox.Apply{}, nil
	}, inbox.Config{Batch: 2, Budget: time.Minute})
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = c.RunOnce(context.Background())
	}()
	<-done
	extended := 0
	for range 200 {
		b.clock.Advance(time.Second)
		n, err := c.ExtendOnce(context.Background())
		if err != nil {
			t.Fatal(err)
		}
		extended += n
	}
	if ds, err := b.Receive(context.Background(), 10); extended == 0 || len(ds) != 2 || err != nil {
		t.Errorf("got %d extensions, then %v, %v, want some, and both due again", extended, ds, err)
	}
}

// A queue that cannot delay a nacked message hands it out at once: the loop has to pause.
func TestAFailureIsNotCountedAsDoneWhereTheQueueCannotDelay(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Hour} {
		b := &bench{}
		t.Run(delay.String(), func(t *testing.T) {
			b = newBench(t)
			b.does(func(f *queue.Features) { f.MaxNackDelay = delay })
			b.send("ev_1")
			c := b.consumer(func(context.Context, queue.Delivery) (inbox.Apply, error) {
				return inbox.Apply{}, retryproof.Reject(retryproof.CodeUnavailable, "away", errBroken)
			}, inbox.Config{})
			want := map[bool]int{true: 1}[delay > 0]
			if n, err := c.RunOnce(context.Background()); n != want || !errors.Is(err, errBroken) {
				t.Errorf("got %d, %v, want %d and the error", n, err, want)
			}
		})
	}
}
