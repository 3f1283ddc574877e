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

// If a failed send cannot be recorded, the message stays in the queue. Its redelivery sends the
// notification without a second credit.
func TestNotification_RedeliveryCompletesSend(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(w *world) { w.deps.DB = failing(w.store, "notification.fail", errDatabase) })
	if err := w.phones.AddFault(pushemulator.Fault{Kind: pushemulator.FaultReject}); err != nil {
		t.Fatal(err)
	}

	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	if _, err := w.system.RelayOnce(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	if _, err := w.system.WorkOnce(t.Context()); !errors.Is(err, errDatabase) {
		t.Errorf("got %v, want %v", err, errDatabase)
	}

	w.wantBalance(15_000)
	w.wantScreen(0, 0)
	w.clock.Advance(time.Second)
	if n, err := w.system.WorkOnce(t.Context()); n != 1 || err != nil {
		t.Errorf("redelivery: got %d, %v", n, err)
	}

	w.wantBalance(15_000)
	w.wantScreen(1, 1)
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
	if got := w.log.lines("level=WARN"); got != 1 {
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

func TestNotification_TimeoutsDelayCreditsOnlyBriefly(t *testing.T) {
	t.Parallel()
	const many = 40
	w := newWorld(t, func(w *world) { w.deps.Push = silent{w} })
	for i := range many {
		key, body := fmt.Sprintf("%s%02d", keyK1[:34], i), strings.Replace(order(100), `"42"`, fmt.Sprintf(`"%d"`, i), 1)
		want(t, w.send(request{key: key, body: body}), http.StatusCreated, "")
	}

	before := w.clock.Now()
	w.deliver()
	w.wantBalance(12_000 + many*100)
	if took := w.clock.Now().Sub(before); took > 30*time.Second {
		t.Errorf("%d credits took %v, want about five send timeouts", many, took)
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

func TestNotification_SentWithoutRedelivery(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	deps := w.deps
	deps.DB = failing(w.store, "read "+notify.Tables()[0].Name, errDatabase)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	if _, err := w.system.RelayOnce(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	if _, err := w.process(deps).WorkOnce(t.Context()); err == nil {
		t.Error("got no error, want the message left")
	}

	w.wantBalance(15_000)
	w.clock.Advance(5*time.Minute - time.Microsecond)
	w.notify(0)
	w.clock.Advance(time.Microsecond)
	w.notify(1)
	w.wantScreen(1, 1)
	w.deliver() // a later redelivery sends nothing
	w.wantScreen(1, 1)
}
