package app_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

func TestNotification_FailedSendIsRetried(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	if err := w.phones.AddFault(pushemulator.Fault{Kind: pushemulator.FaultReject}); err != nil {
		t.Fatal(err)
	}

	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.deliver()
	w.wantBalance(15_000)
	w.wantScreen(0, 0)
	if got := w.queue.Stats(); got.Depth != 0 {
		t.Errorf("got %+v, want an empty queue", got)
	}

	w.notify(0)
	w.clock.Advance(2 * time.Second)
	w.notify(1)
	w.wantScreen(1, 1)
	w.wantBalance(15_000)
	if err := w.flushHops(); err != nil {
		t.Fatal(err)
	}
	if got := hopsOf(t, w, keyK1)["push provider"]; got.Counts["failed sends"] != 1 || got.Counts["sends"] != 1 ||
		got.State != "SENT" {
		t.Errorf("push provider: got %+v", got)
	}
}

// notify sends due notifications and checks their number.
func (w *world) notify(wantDone int) {
	w.t.Helper()
	if n, err := w.system.NotifyOnce(w.t.Context()); n != wantDone || err != nil {
		w.t.Errorf("notifications: got %d, %v, want %d", n, err, wantDone)
	}
}

// credit relays and applies the waiting events, and sends no notification.
func (w *world) credit() {
	w.t.Helper()
	w.drain(func(ctx context.Context) (int, error) { return w.system.RelayOnce(ctx, 0) })
	w.drain(w.system.WorkOnce)
}

// gone is a push provider for which u1 has unregistered.
type gone struct{ notify.Sender }

func (g gone) Send(ctx context.Context, n push.Notification) error {
	if n.To == "u1" {
		return retrytype.Reject(retrytype.CodePermanent, "410: u1 has no phone", nil)
	}
	return g.Sender.Send(ctx, n)
}

func TestNotification_UnregisteredRecipientBlocksNoCredit(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.deps.Push = gone{w.phones} })
	for _, a := range []request{{key: keyK1, amount: 1000}, {key: keyK2, amount: 2000, token: "t-u2"}} {
		want(t, w.send(a), http.StatusCreated, "")
	}

	w.deliver()
	w.wantBalance(15_000)
	if got := w.queue.Stats(); got.Depth != 0 {
		t.Errorf("got %+v, want an empty queue", got)
	}
	if got := len(w.phones.Screen("u2")); got != 1 {
		t.Errorf("u2: got %d notifications, want 1", got)
	}

	w.clock.Advance(time.Hour)
	w.notify(0)
	w.wantMetric("retryproof_notifications_total result=rejected", 1)
	if got := w.log.lines("notifier=push"); got != 1 {
		t.Errorf("got %d log lines, want 1", got)
	}
	if a := w.audit(); a.NotificationsRejected != 1 || a.NotificationsSent != 1 || a.NotificationsPending != 0 {
		t.Errorf("got %+v, want one rejected and one sent", a)
	}
	if got := hopsOf(t, w, keyK1)["push provider"].State; got != "REJECTED" {
		t.Errorf("push provider: got %q, want REJECTED", got)
	}
}

// A buyer's name may exceed the push provider's limit.
func TestNotification_InvalidRecipientBlocksNoCredit(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.tokens.caller["t-long"] = strings.Repeat("u", 200)
	for _, a := range []request{{key: keyK1, amount: 1000, token: "t-long"}, {key: keyK2, amount: 2000}} {
		want(t, w.send(a), http.StatusCreated, "")
	}

	w.deliver()
	w.wantBalance(15_000)
	w.wantScreen(1, 1)
	w.wantMetric("retryproof_notifications_total result=rejected", 1)
}

// silent is a push provider that always times out.
type silent struct{ w *world }

func (s silent) Send(context.Context, push.Notification) error {
	s.w.clock.Advance(5 * time.Second)
	return errors.New("no response")
}

func TestNotification_TimeoutsDelayNoCredit(t *testing.T) {
	t.Parallel()
	const many = 40
	w := newWorld(t, func(w *world) { w.deps.Push = silent{w} })
	for i := range many {
		key, body := fmt.Sprintf("%s%02d", keyK1[:34], i), strings.Replace(order(100), `"42"`, fmt.Sprintf(`"%d"`, i), 1)
		want(t, w.send(request{key: key, body: body}), http.StatusCreated, "")
	}

	before := w.clock.Now()
	w.credit()
	w.wantBalance(12_000 + many*100)
	if took := w.clock.Now().Sub(before); took > 0 {
		t.Errorf("%d credits took %v, want no time", many, took)
	}
	if n, _ := w.system.NotifyOnce(t.Context()); n == 0 {
		t.Error("no send was attempted")
	}

	w.deps.Push = w.phones
	w.system = w.process(w.deps)
	w.clock.Advance(5 * time.Minute)
	for range many {
		if n, err := w.system.NotifyOnce(t.Context()); n == 0 || err != nil {
			break
		}
	}

	w.wantScreen(many, many)
}

func TestNotification_SentByAnotherProcess(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.credit()
	w.wantBalance(15_000)
	w.wantScreen(0, 0)

	w.system = w.process(w.deps)
	w.notify(1)
	w.notify(0)
	w.wantScreen(1, 1)
}
