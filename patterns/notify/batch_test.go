package notify_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

// countingProvider counts notifications per recipient. It rejects u57 once and crashes once after u80.
type countingProvider struct {
	got          map[string]int
	failed, died bool
}

func (c *countingProvider) Send(_ context.Context, n push.Notification) error {
	if n.To == "u57" && !c.failed {
		c.failed = true
		return retrytype.Reject(retrytype.CodeUnavailable, "unavailable", nil)
	}
	c.got[n.To]++
	if n.To == "u80" && !c.died {
		c.died = true
		panic("crash")
	}
	return nil
}

func TestRunOnce_CrashDuplicatesOnlyTheCurrentNotification(t *testing.T) {
	t.Parallel()
	now, db, provider := clocktest.New(start), memory.New(), &countingProvider{got: map[string]int{}}
	writer := newNotifier(t, newClient(t, db, retryproof.Config{Clock: now}), "push", provider, notify.Config{})
	for i := range 100 {
		who := fmt.Sprintf("u%d", i+1)
		if err := writer.add(t.Context(), notify.Record{Key: notify.Key{EventID: "news:" + who, Channel: "push"}, To: who, Title: "News"}); err != nil {
			t.Fatal(err)
		}
	}

	for range 30 {
		now.Advance(10 * time.Minute)
		func() {
			defer func() { _ = recover() }()
			client := newClient(t, db, retryproof.Config{Clock: now, Rand: half{}})
			process := newNotifier(t, client, "push", provider, notify.Config{})
			for n := 1; n > 0; {
				n, _ = process.RunOnce(t.Context())
			}
		}()
	}

	for i := range 100 {
		who, want := fmt.Sprintf("u%d", i+1), 1
		if who == "u80" {
			want = 2
		}
		if provider.got[who] != want {
			t.Errorf("%s: got %d notifications, want %d", who, provider.got[who], want)
		}
	}
}
