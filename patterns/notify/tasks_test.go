package notify_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

type acceptingSender struct{}

func (acceptingSender) Send(context.Context, push.Notification) error { return nil }

// runService runs each background task of a service with the channel "email" once.
func runService(t *testing.T, db store.DB, now clock.Clock, service string) error {
	t.Helper()
	client, err := retryproof.New(store.Portable(db), retryproof.Config{Service: service, Clock: now})
	if err != nil {
		t.Fatal(err)
	}

	_, err = notify.New(client, "email", acceptingSender{}, notify.Config{})
	for _, task := range client.Tasks() {
		_, failed := task.RunOnce(t.Context())
		err = errors.Join(err, failed)
	}
	return err
}

func TestNew_ChannelBelongsToOneService(t *testing.T) {
	t.Parallel()
	db := memory.New()
	if err := runService(t, db, clock.System(), "orders"); err != nil {
		t.Fatal(err)
	}
	if err := runService(t, db, clock.System(), "billing"); retrytype.CodeOf(err) != retrytype.CodeInvalid {
		t.Errorf("got %v, want CodeInvalid", err)
	}
}

func TestNew_PrunesExpiredNotifications(t *testing.T) {
	t.Parallel()
	db, now := memory.New(), clocktest.New(time.Unix(1e9, 0))
	key := notify.Key{EventID: "e1", Channel: "email"}
	err := notify.In(db).Add(t.Context(), now.Now(), notify.Record{Key: key, To: "ann@example.com"})
	for range 2 {
		now.Advance(91 * 24 * time.Hour)
		err = errors.Join(err, runService(t, db, now, "orders"))
	}

	if rec, failed := notify.In(db).Get(t.Context(), key); rec != nil || errors.Join(err, failed) != nil {
		t.Errorf("got %v, %v, %v, want no notification", rec, err, failed)
	}
}
