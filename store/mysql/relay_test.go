//go:build integration

package mysql_test

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"strconv"
	"testing"

	driver "github.com/go-sql-driver/mysql"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store/internal/txtest"
	"github.com/retryproof/retryproof/store/mysql"
)

type acceptAll struct{}

func (acceptAll) Send(context.Context, ...queue.Message) error { return nil }

// A locking range scan also reads the row after each range, and waits if that is uncommitted.
func TestRelay_IsNotBlockedByOpenTransaction(t *testing.T) {
	t.Parallel()
	s := newStore(t, connect(t, newDSN(t)), mysql.Config{})
	client, err := retryproof.New(s, retryproof.Config{Service: "shop", Queue: acceptAll{}})
	txtest.Must(t, err)

	events := make([]retryproof.Event, 20)
	for i := range events {
		events[i].Group = strconv.Itoa(i % 10)
	}
	txtest.Must(t, client.Transact(t.Context(), func(ctx context.Context, tx *sql.Tx) error {
		return client.Publish(ctx, tx, events...)
	}))

	open, err := s.Pool().BeginTx(t.Context(), nil)
	txtest.Must(t, err)
	defer func() { _ = open.Rollback() }()
	txtest.Must(t, client.Publish(t.Context(), open, events...))

	for _, task := range extend.Tasks(client) {
		if task.Name != "relay" {
			continue
		}
		if n, err := task.RunOnce(t.Context()); n != len(events) || err != nil {
			t.Errorf("got %d, %v; want %d events relayed", n, err, len(events))
		}
	}
}

func TestRelay_DeletesItsEventsWithSafeUpdates(t *testing.T) {
	t.Parallel()
	handle := connect(t, newDSN(t))
	s := newStore(t, handle, mysql.Config{})
	handle.SetMaxOpenConns(1)
	execute(t, handle, "SET SESSION sql_safe_updates = 1") // after the store has read its settings
	execute(t, handle, "CREATE TABLE carts (id int PRIMARY KEY, note text)", "INSERT INTO carts VALUES (1, '')")

	client, err := retryproof.New(s, retryproof.Config{Service: "shop", Queue: acceptAll{}})
	txtest.Must(t, err)
	txtest.Must(t, client.Transact(t.Context(), func(ctx context.Context, tx *sql.Tx) error {
		return client.Publish(ctx, tx, make([]retryproof.Event, 20)...)
	}))

	tasks := extend.Tasks(client)
	relay := tasks[slices.IndexFunc(tasks, func(task extend.Task) bool { return task.Name == "relay" })]
	_, err = relay.RunOnce(t.Context())
	txtest.Must(t, err)

	var left int
	txtest.Must(t, handle.QueryRowContext(t.Context(), "SELECT count(*) FROM retryproof_outbox_events").Scan(&left))
	if left != 0 {
		t.Errorf("%d events are left in the outbox", left)
	}

	const erUpdateWithoutKey = 1175
	err = client.Transact(t.Context(), func(ctx context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, "DELETE FROM carts")
		return err
	})
	if rejected, ok := errors.AsType[*driver.MySQLError](err); !ok || rejected.Number != erUpdateWithoutKey {
		t.Errorf("the application's DELETE without a key: got %v, want the error %d", err, erUpdateWithoutKey)
	}
}
