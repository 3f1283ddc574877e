package sim

import (
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/retryproof/retryproof/patterns/notify"
	devices "github.com/retryproof/retryproof/patterns/notify/delivery"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// device adapts the world's push provider to a delivery channel.
type device struct{ notify.Sender }

func (d device) Send(ctx context.Context, n push.Notification) (push.Receipt, error) {
	return push.Receipt{Replaces: n.ReplaceID}, d.Sender.Send(ctx, n)
}

// byDevice routes notifications through notify/delivery, with one database per world.
func byDevice(policy devices.Policy) func(*Incarnation) {
	var mu sync.Mutex
	records := map[*World]store.DB{}
	return func(l *Incarnation) {
		mu.Lock()
		defer mu.Unlock()
		if records[l.w] == nil {
			records[l.w] = memory.NewFrom(FixedRand{})
		}
		sender, err := devices.New(devices.Config{DB: records[l.w], Clock: l.Clock,
			Channels: map[string]devices.Channel{"phone": {Provider: device{l.Push}, Policy: policy, Direct: true}}})
		if err != nil {
			panic(err)
		}
		l.Push = sender
	}
}

func TestDelivery_NotifiesEachDeviceOnce(t *testing.T) {
	t.Parallel()
	if seed, v := firstViolation(t, Mutant{Deps: byDevice(devices.AtLeastOnce)}, seeds(50)); v != nil {
		t.Errorf("seed %d: %v", seed, v)
	}
}

// Duplicates stack without a replace ID, and at-most-once delivery can lose a notification.
func TestDelivery_UnsafeConfigurationIsCaught(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		policy devices.Policy
		naive  func(*Incarnation)
		want   []string
	}{
		{"no tag", devices.AtLeastOnce, func(l *Incarnation) { l.Push = withoutReplaceID{l.Push} }, []string{ViolationStacked}},
		{"at most once", devices.AtMostOnce, func(*Incarnation) {}, []string{ViolationMissingNotice}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			through := byDevice(c.policy)
			seed, v := firstViolation(t, Mutant{Deps: func(l *Incarnation) { c.naive(l); through(l) }}, 1000)
			if v == nil || !slices.Contains(c.want, v.Rule) {
				t.Errorf("got seed %d: %v, want one of %v", seed, v, c.want)
			}
		})
	}
}
