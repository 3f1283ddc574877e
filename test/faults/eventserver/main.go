// Command eventserver is the service with which the fault tests check event delivery. Each order
// publishes numbered events, and two subscriptions log every event that they apply. The log has no
// unique constraint, so a lost, duplicated or reordered event is visible in it.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/queue/kafka"
	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/queue/rabbitmq"
	"github.com/retryproof/retryproof/queue/sqs"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/postgres"
)

var (
	listen   = flag.String("listen", "", "HTTP address")
	database = flag.String("database", "", "PostgreSQL URL")
	broker   = flag.String("queue", "", "broker URL (default: the database queue)")
	topic    = flag.String("topic", "", "name of the stream, topic or exchange")
	replicas = flag.Int("replicas", 1, "replication factor at the broker")
	perOrder = flag.Int("events", 1, "number of events to publish for each order")
	groups   = flag.Int64("groups", 13, "number of ordering groups")
	skew     = flag.Duration("skew", 0, "duration added to this process's clock, to simulate clock skew")
)

func main() {
	flag.Parse()
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	pool, err := pgxpool.New(ctx, *database+"&pool_max_conns=16")
	if err != nil {
		return err
	}
	db, err := postgres.New(ctx, pool, postgres.Config{Migrate: true})
	if err != nil {
		return err
	}
	queue, err := openQueue(ctx)
	if err != nil {
		return err
	}

	config := retryproof.Config{Service: "events", Queue: queue, Clock: skewedClock{clock.System()}}
	client, err := retryproof.New(db, config)
	if err != nil {
		return err
	}
	for _, name := range []string{"billing", "mail"} {
		if err := client.Subscribe(name, logEvent(name)); err != nil {
			return err
		}
	}

	keys := idempotency.New(client, idempotency.Config{
		Caller: func(*http.Request) (string, error) { return "ann", nil },
	})
	mux := http.NewServeMux()
	mux.Handle("POST /orders", keys.Tx(placeOrder(client)))

	server := &http.Server{Addr: *listen, Handler: mux, ReadTimeout: 30 * time.Second}
	go func() { log.Fatal(server.ListenAndServe()) }()
	return client.Run(ctx)
}

func openQueue(ctx context.Context) (retryproof.Sender, error) {
	switch scheme, _, _ := strings.Cut(*broker, ":"); scheme {
	case "nats":
		return nats.Dial(ctx, *broker, nats.Config{Stream: *topic, Subject: *topic, Replicas: *replicas})
	case "kafka":
		return kafka.Open(ctx, *broker, kafka.Config{Topic: *topic, Partitions: 6, Replicas: *replicas})
	case "amqp":
		return rabbitmq.Dial(ctx, *broker, rabbitmq.Config{Exchange: *topic})
	case "sns":
		return sqs.Open(ctx, *broker, sqs.Config{Name: *topic})
	}
	return nil, nil
}

type skewedClock struct{ clock.Clock }

func (c skewedClock) Now() time.Time { return c.Clock.Now().Add(*skew) }

// placeOrder returns a handler that publishes an order's events. It numbers them consecutively
// within their ordering group, under a row lock, so that the numbers follow commit order. Every
// tenth order also publishes a malformed event, which the subscribers dead-letter.
func placeOrder(client *retryproof.Client[pgx.Tx]) func(http.ResponseWriter, *http.Request, pgx.Tx) error {
	const reserve = `INSERT INTO groups (name, published) VALUES ($1, $2)
		ON CONFLICT (name) DO UPDATE SET published = groups.published + $2 RETURNING published`

	return func(w http.ResponseWriter, r *http.Request, tx pgx.Tx) error {
		var order struct{ Number, Amount int64 }
		if err := json.NewDecoder(r.Body).Decode(&order); err != nil {
			return err
		}

		var last int
		group := fmt.Sprint("g", order.Number%*groups)
		if err := tx.QueryRow(r.Context(), reserve, group, *perOrder).Scan(&last); err != nil {
			return err
		}

		var events []retryproof.Event
		if order.Number%10 == 0 {
			events = append(events, retryproof.Event{Type: "malformed", Group: group})
		}
		for n := last - *perOrder + 1; n <= last; n++ {
			headers := map[string]string{"number": strconv.Itoa(n)}
			events = append(events, retryproof.Event{Type: "numbered", Group: group, Headers: headers})
		}

		w.WriteHeader(http.StatusCreated)
		fmt.Fprintf(w, `{"id":%d,"amount":%d}`, order.Number, order.Amount)
		return client.Publish(r.Context(), tx, events...)
	}
}

// logEvent returns a subscriber that inserts each event into the applied table. It fails the first
// delivery of some events, to test that retries preserve the order too.
func logEvent(subscription string) func(context.Context, pgx.Tx, retryproof.Message) error {
	return func(ctx context.Context, tx pgx.Tx, m retryproof.Message) error {
		n, err := strconv.Atoi(m.Headers["number"])
		if err != nil {
			return retrytype.Reject(retrytype.CodePermanent, `the event's "number" header is missing or invalid`, err)
		}

		const insert = "INSERT INTO applied (subscription, name, number) VALUES ($1, $2, $3)"
		if _, err := tx.Exec(ctx, insert, subscription, m.Group, n); err != nil {
			return err
		}
		if n%97 == 0 && m.Attempt == 1 {
			return errors.New("transient failure")
		}
		return nil
	}
}
