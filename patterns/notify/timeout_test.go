package notify_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
)

// slowProvider accepts each message immediately, and confirms it after a delay.
type slowProvider struct {
	*provider
	delay  time.Duration
	waited chan time.Duration // receives the duration of each call
}

func confirmingAfter(delay time.Duration) slowProvider {
	return slowProvider{&provider{}, delay, make(chan time.Duration, 100)}
}

func (p slowProvider) Send(ctx context.Context, n push.Notification) (push.Receipt, error) {
	_ = p.receive(n)
	began := time.Now()
	err := clock.System().Sleep(ctx, p.delay)
	p.waited <- time.Since(began)
	return push.Receipt{}, err
}

func TestTimeout_SlowMailServerDeliversOneCopy(t *testing.T) {
	t.Parallel()
	for name, policy := range map[string]notify.Policy{"at least once": notify.AtLeastOnce, "at most once": notify.AtMostOnce} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				p := confirmingAfter(45 * time.Second)
				w.start(through(notify.Channel{Provider: p, Direct: true, Policy: policy}))
				k := w.add(message("ann", "e1"))

				w.pass(30 * time.Minute)
				w.wantAccepted(p.provider, "ann")
				w.wantState(k, notify.Sent)
			})
		})
	}
}

func TestTimeout_DependsOnTheChannelUnlessItIsSet(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		channel   notify.Channel
		replaceID string
		set, want time.Duration
	}{
		"mail":               {want: 2 * time.Minute},
		"mail, set":          {set: 10 * time.Second, want: 10 * time.Second},
		"push":               {channel: notify.Channel{Collapses: true}, want: 25 * time.Second},
		"push that replaces": {channel: notify.Channel{Collapses: true}, replaceID: "pay_1", want: 25 * time.Second},
		"push, at most once": {channel: notify.Channel{Collapses: true, Policy: notify.AtMostOnce}, want: 25 * time.Second},
		"push, set":          {channel: notify.Channel{Collapses: true}, set: time.Minute, want: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				p := confirmingAfter(time.Hour)
				test.channel.Provider, test.channel.Direct = p, true
				config := through(test.channel)
				config.Timeout = test.set
				w.start(config)

				m := message("ann", "e1")
				m.ReplaceID = test.replaceID
				w.add(m)
				if got := <-p.waited; got > test.want || got < test.want-time.Second {
					w.Errorf("the call was cut after %v, want %v", got, test.want)
				}
			})
		})
	}
}

func TestTimeout_OfMailDoesNotOutlastShutdownTimeout(t *testing.T) {
	simulate(t, func(w *world) {
		w.config.ShutdownTimeout = 10 * time.Second
		p := confirmingAfter(time.Hour)
		w.start(through(notify.Channel{Provider: p, Direct: true}))
		w.add(message("ann", "e1"))
		w.pass(time.Second)

		w.crash()
		if got := <-p.waited; got > 11*time.Second {
			w.Errorf("the call was cut after %v", got)
		}
	})
}
