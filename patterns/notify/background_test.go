package notify_test

import (
	"context"
	"errors"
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
	notifier process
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
func (b *background) run(config notify.Config) (_ process, stop func()) {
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

// submit adds a notification twice, as a redelivery would.
func (b *background) submit(k notify.Key, to string) {
	for range 2 {
		if err := errors.Join(b.notifier.add(b.Context(), notify.Record{Key: k, To: to}), b.notifier.Finish(b.Context(), k)); err != nil {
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

func TestRun_SendsConcurrently(t *testing.T) {
	inBackground(t, notify.Config{}, func(b *background) {
		for i := range 600 {
			b.submit(numbered(i), fmt.Sprint("u", i))
		}
		b.wantSentAfter(latency, 256)

		b.submit(numbered(0), "u0") // already sent
		b.wantSentAfter(2*latency, 600)
	})
}

func TestRun_HangingRecipientDoesNotDelayOthers(t *testing.T) {
	inBackground(t, notify.Config{}, func(b *background) {
		for i := range 1500 {
			b.submit(numbered(i), "hangs")
		}
		b.submit(key, "u1")
		b.wantSentAfter(latency, 1)

		b.wantSentAfter(31*time.Second, 1) // the first sends time out
		b.submit(numbered(-1), "u1")
		b.wantSentAfter(latency, 2)
	})
}

func TestRun_DistinguishesSourcesAndConsumers(t *testing.T) {
	inBackground(t, notify.Config{}, func(b *background) {
		for _, source := range []string{"", "a", "b"} {
			for _, consumer := range []string{"", "a", "b"} {
				b.submit(notify.Key{EventID: "1", Source: source, Consumer: consumer}, "u1")
			}
		}
		b.wantSentAfter(2*latency, 9)
	})
}

func TestRun_ReplicaTakesOverWithoutDuplicates(t *testing.T) {
	inBackground(t, notify.Config{Concurrency: 1}, func(b *background) {
		b.run(notify.Config{})
		for i := range 500 {
			b.submit(numbered(i), "u1")
		}
		b.wantSentAfter(10*latency, 10)
		b.stop()
		b.wantSentAfter(10*time.Second, 500)
	})
}

func TestRun_LimitsCopiesAfterTimeouts(t *testing.T) {
	inBackground(t, notify.Config{}, func(b *background) {
		b.submit(numbered(1), "hangs")
		b.wantSentAfter(3*time.Hour, 0)

		rec, err := b.records.Get(b.Context(), notify.Key{EventID: "e1", Channel: "push"})
		if err != nil || rec.State != notify.Rejected || rec.Attempts != 3 {
			b.Errorf("got %+v, %v; want REJECTED after 3 attempts", rec, err)
		}
	})
}
