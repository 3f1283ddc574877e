package main

import (
	"context"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store"
)

func TestAdmin_CoversTopicsWithOnlyTheStore(t *testing.T) {
	t.Parallel()
	for name, database := range map[string]func(testing.TB) string{
		"sqlite":   func(t testing.TB) string { return "sqlite:" + filepath.Join(t.TempDir(), "shop.db") },
		"postgres": testservice.FreshPostgres,
		"mysql":    testservice.FreshMySQL,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const audit = " --service shop --by olga --reason ticket-7"
			u := newLibraryUser(t, database(t))
			publish := func(client *retryproof.Client[*store.Tx], name string, to retryproof.Sender) {
				topic, err := client.Topic(name, to)
				u.must(err)
				u.must(client.Transact(t.Context(), func(ctx context.Context, tx *store.Tx) error {
					return topic.Publish(ctx, tx, retryproof.Event{ID: "a"}, retryproof.Event{ID: "b"})
				}))
			}
			relay := func() {
				for _, task := range extend.Tasks(u.client) {
					if task.Name == "admin" || task.Name == "relay:ledger" {
						_, err := task.RunOnce(t.Context())
						u.must(err)
					}
				}
			}

			// The rows of these services sort just before and after those of the shop's topics.
			for _, service := range []string{"shop.", "shop0"} {
				config := retryproof.Config{Service: service, Unrelated: []string{"service *"}, Logger: slog.New(slog.DiscardHandler)}
				other, err := retryproof.New(u.client.DB(), config)
				u.must(err)
				publish(other, "theirs", new(apptest.Sender))
			}
			ledger := &apptest.Sender{Err: apptest.ErrPermanent}
			publish(u.client, "ledger", ledger)
			publish(u.client, "billing", new(apptest.Sender))
			relay()

			u.admin(0, "\nledger  ", "status --service shop")
			u.admin(0, `"outbox_events": 2,`+"\n"+`  "oldest_event_at"`, "status --service shop --format json")
			letter := u.admin(0, "outbox (topic ledger)", "dead-letters --service shop")
			ledger.Err = nil
			u.admin(0, "done", "redrive "+letter+" --force"+audit)
			relay()
			if len(ledger.Sent) != 1 {
				t.Errorf("got %d events on the topic of the redriven one, want 1", len(ledger.Sent))
			}

			// These are the guide's steps for a topic that was removed.
			u.admin(0, "done", "pause topic/billing"+audit)
			u.admin(0, "done", "cancel --all waiting --name topic/billing"+audit)
			u.admin(0, "done", "discard --all dead-letters --name topic/billing"+audit)
			u.admin(0, "done", "resume topic/billing"+audit)
			u.admin(0, `"outbox_dead_letters": 1,`+"\n"+`  "inbox_dead_letters": 1,`+"\n"+`  "outbox_events": 0`,
				"status --service shop --format json")
		})
	}
}
