package notify_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/store/memory"
)

const latency = 50 * time.Millisecond

// background runs a started notifier in virtual time. It is also the provider, which takes 50 ms and
// never responds for the recipient "hangs".
type background struct {
	*testing.T
	db       *memory.Store
	records  notify.Records
	notifier *notify.Notifier
	stop     func()

	mu   sync.Mutex
	sent map[string]bool
}

func inBackground(t *testing.T, config notify.Config, test func(b *background)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		b := &background{T: t, db: db, records: notify.In(db), sent: map[string]bool{}}
		b.notifier, b.stop = b.run(config)
		test(b)
	})
}

// run starts a process. stop returns when its Client.Run has returned.
func (b *background) run(config notify.Config) (_ *notify.Notifier, stop func()) {
	client := newClient(b.T, b.db, retryproof.Config{})
	notifier := newNotifier(b.T, client, "push", b, config)

	ctx, cancel := context.WithCancel(b.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = client.Run(ctx) })
	b.Cleanup(running.Wait)
	synctest.Wait()

	return notifier, func() {
		cancel()
		running.Wait()
	}
}

func (b *background) Send(ctx context.Context, n push.Notification) error {
	if n.To == "hangs" {
		<-ctx.Done()
	}
	if err := clock.System().Sleep(ctx, latency); err != nil {
		return err
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sent[n.ID] {
		b.Errorf("%s was sent twice", n.ID)
	}
	b.sent[n.ID] = true
	return nil
}

// submit stores a notification and submits it twice, as a redelivery would.
func (b *background) submit(k notify.Key, to string) {
	k.Channel = "push"
	if err := b.records.Add(b.Context(), time.Now(), notify.Record{Key: k, To: to}); err != nil {
		b.Fatal(err)
	}
	for range 2 {
		if err := b.notifier.Submit(b.Context(), k); err != nil {
			b.Fatal(err)
		}
	}
}

func (b *background) wantSentAfter(d time.Duration, want int64) {
	b.Helper()
	_ = clock.System().Sleep(b.Context(), d)
	synctest.Wait()
	if counts, err := b.records.Count(b.Context(), "push"); counts[notify.Sent] != want {
		b.Errorf("got %v, %v, want %d SENT", counts, err, want)
	}
}

func numbered(i int) notify.Key { return notify.Key{EventID: fmt.Sprint("e", i)} }

func TestSubmit_SendsConcurrentlyAndDrains(t *testing.T) {
	inBackground(t, notify.Config{}, func(b *background) {
		for i := range 600 {
			b.submit(numbered(i), fmt.Sprint("u", i))
		}
		b.wantSentAfter(latency, 256)

		b.submit(numbered(0), "u0") // already sent
		b.stop()
		b.wantSentAfter(0, 600)
	})
}

func TestSubmit_HangingRecipientDoesNotDelayOthers(t *testing.T) {
	inBackground(t, notify.Config{}, func(b *background) {
		for i := range 1500 {
			b.submit(numbered(i), "hangs")
		}
		b.submit(key, "u1")
		b.wantSentAfter(latency, 1)

		b.wantSentAfter(6*time.Second, 1) // the first sends time out
		b.submit(numbered(-1), "u1")
		b.wantSentAfter(latency, 2)
	})
}

func TestSubmit_DistinguishesSourcesAndConsumers(t *testing.T) {
	inBackground(t, notify.Config{}, func(b *background) {
		for _, source := range []string{"", "a", "b"} {
			for _, consumer := range []string{"", "a", "b"} {
				b.submit(notify.Key{EventID: "1", Source: source, Consumer: consumer}, "u1")
			}
		}
		b.wantSentAfter(latency, 9)
	})
}

func TestRunOnce_TakesOverFromSlowProcessWithoutDuplicates(t *testing.T) {
	inBackground(t, notify.Config{Concurrency: 1}, func(b *background) {
		other, _ := b.run(notify.Config{})
		for i := range 500 {
			b.submit(numbered(i), "u1")
		}

		b.wantSentAfter(19*time.Second, 241) // those started within 12 seconds
		if n, err := other.RunOnce(b.Context()); n != 0 || err != nil {
			b.Errorf("before 20 seconds: got %d, %v, want no claim", n, err)
		}

		b.wantSentAfter(time.Second, 241)
		for n := 1; n > 0; {
			n, _ = other.RunOnce(b.Context())
		}
		b.wantSentAfter(time.Minute, 500)
	})
}
