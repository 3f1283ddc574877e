// Command notifications warns a user at most once a day. Stop it with Ctrl-C.
package main

import (
	"context"
	"database/sql"
	"log"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/store/sqlite"
)

type printer struct{}

func (printer) Send(_ context.Context, n push.Notification) (push.Receipt, error) {
	log.Println(n.To, n.Title)
	return push.Receipt{}, nil
}

func warning(user string, day time.Time) notify.Message {
	return notify.Message{
		Key:       notify.Key{To: user, EventID: "budget:" + day.UTC().Format(time.DateOnly)},
		ReplaceID: "budget",
		Title:     "Your budget is nearly spent",
	}
}

func main() {
	ctx := context.Background()
	db, err := sqlite.Open(ctx, sqlite.Config{Path: "ads.db", Tables: notify.Tables(), Migrate: true})
	check(err)
	client, err := retryproof.New(db, retryproof.Config{Service: "ads"})
	check(err)
	notifier, err := notify.New(client, "warnings", notify.Config{
		Channels: map[string]notify.Channel{"mail": {Provider: printer{}}},
	})
	check(err)

	check(notifier.Register(ctx, notify.Device{Recipient: "ann", ID: "work", Provider: "mail", Address: "ann@example.com"}))
	check(client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
		return notifier.Add(ctx, tx, warning("ann", time.Now()))
	}))
	check(client.Run(ctx))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
