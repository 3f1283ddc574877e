// Command consumer hears of orders through NATS and pays them out to the shop, each once. Its rows and
// the message's id commit together.
package main

import (
	"context"
	"encoding/json"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/examples/orders"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
)

func main() {
	ctx := orders.Context()
	pool, err := pgxpool.New(ctx, orders.Setting("DATABASE_URL", "")) // the service's own
	orders.Must(err)
	_, err = pool.Exec(ctx, orders.Schema)
	orders.Must(err)

	db, err := postgres.New(ctx, pool, postgres.Config{Tables: inbox.Tables(), Migrate: true})
	orders.Must(err)
	consumer, err := inbox.NewTxConsumer(orders.NATS(ctx, orders.Setting("QUEUE", "nats://127.0.0.1:4222")), db, payOut, inbox.Config{Consumer: "shop"})
	orders.Must(err)
	worker.Run(ctx, worker.Config{}, worker.Loop{Name: "orders", Step: consumer.RunOnce},
		worker.Loop{Name: "clean-up", Idle: time.Minute, Step: store.Pruner{DB: db, Tables: inbox.Tables()}.RunOnce})
}

func payOut(ctx context.Context, tx pgx.Tx, d queue.Delivery) error {
	var o orders.Order
	if err := json.Unmarshal(d.Body, &o); err != nil {
		return err
	}
	_, err := tx.Exec(ctx, `INSERT INTO accounts VALUES ('shop', $1)
		ON CONFLICT (name) DO UPDATE SET balance = accounts.balance + excluded.balance`, o.Amount)
	return err
}
