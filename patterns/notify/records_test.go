package notify_test

import (
	"log/slog"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestAdd_InsertsPendingOnce(t *testing.T) {
	b := newFixture(t)
	b.finish(t, "ev_7")
	b.add(t, "ev_7", "u1")
	b.want(t, notify.Sent, 1)

	err := b.notifier.add(t.Context(), notify.Record{Key: notify.Key{EventID: "e"}, State: notify.Sent, Attempts: 7, Reason: "ignored"})
	if got := b.notification(t, "e"); got.State != notify.Pending || got.Attempts != 0 || got.Reason != "" || err != nil {
		t.Errorf("got %+v, %v, want a new notification", got, err)
	}
	if err := b.notifier.add(t.Context(), notify.Record{}); retrytype.CodeOf(err) != retrytype.CodeInvalid {
		t.Errorf("without an ID: got %v, want CodeInvalid", err)
	}
}

func TestNotifier_LeavesOtherServicesAlone(t *testing.T) {
	b := newFixture(t)
	client, err := retryproof.New(store.Portable(b.memory), retryproof.Config{Service: "billing", Unrelated: []string{"service *"}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}

	other := newNotifier(t, client, "push", b.provider, notify.Config{})
	b.runs(t, other, 0)
	if err := other.Finish(t.Context(), key); err != nil || b.provider.calls != 0 {
		t.Errorf("got %v and %d sends, want none", err, b.provider.calls)
	}
	if err := other.add(t.Context(), notify.Record{Key: key}); retrytype.CodeOf(err) != retrytype.CodeInvalid {
		t.Errorf("got %v, want CodeInvalid", err)
	}
}

func TestFinish_RecordsConcurrentFailuresOnce(t *testing.T) {
	b := newFixture(t)
	b.provider.during = func() {
		b.provider.during, b.provider.err = nil, nil
		b.finish(t, "ev_7")
		b.provider.err = gone
	}
	b.finish(t, "ev_7")
	b.want(t, notify.Sent, 1)
}

func TestCancel_RejectsNotification(t *testing.T) {
	b := newFixture(t)
	for _, source := range b.notifier.client.Control().Scheduler.Sources() {
		_ = source.Each(t.Context(), scheduler.Scheduled, func(e scheduler.Entry) bool {
			return source.Cancel(t.Context(), e.ID, "ann", "test order") == nil
		})
	}
	b.finish(t, "ev_7")
	b.want(t, notify.Rejected, 0)
}

func TestPrune_DeletesOnlyFinalNotifications(t *testing.T) {
	b := newFixture(t)
	b.add(t, "waits", "u1")
	b.finish(t, "ev_7")

	for _, want := range []int{0, 1, 0} {
		b.clock.Advance(89 * 24 * time.Hour)
		if n, err := b.notifier.task(t.Context(), "expire:push"); n != want || err != nil {
			t.Errorf("got %d, %v, want %d", n, err, want)
		}
	}
}
