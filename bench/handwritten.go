package main

import (
	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// The hand-written contenders cover only the success path in a single process. They have no leases,
// retries, expiry or dead letters.

const (
	handwritten = "hand-written"

	createKeys = "CREATE TABLE keys (key text PRIMARY KEY, input json NOT NULL, result bigint)"
	insertKey  = "INSERT INTO keys (key, input) VALUES ($1, $2) ON CONFLICT DO NOTHING"
	updateKey  = "UPDATE keys SET result = $2 WHERE key = $1"
)

// storeResult inserts the application's row, and stores id as the result of the idempotency key.
func (t *trial) storeResult(tx pgx.Tx, key string, id int64) error {
	if _, err := tx.Exec(t.ctx, insertApplied, id, ""); err != nil {
		return err
	}
	_, err := tx.Exec(t.ctx, updateKey, key, id)
	return err
}

// handwrittenOnce creates the table of keys, and returns a request that inserts its key and its row
// in one transaction. If the key exists, the request does nothing.
func handwrittenOnce(t *trial) (requestFunc, error) {
	return func(key string, id int64) error {
		return pgx.BeginFunc(t.ctx, t.pool, func(tx pgx.Tx) error {
			if tag, err := tx.Exec(t.ctx, insertKey, key, chargeOf(id)); err != nil || tag.RowsAffected() == 0 {
				return err
			}
			return t.storeResult(tx, key, id)
		})
	}, t.exec(createKeys)
}

// handwrittenCall inserts the key, calls the provider, and commits the outcome with store.
func handwrittenCall(store func(t *trial, key string, id int64) error) setUpFunc {
	return func(t *trial) (requestFunc, error) {
		return func(key string, id int64) error {
			in := chargeOf(id)
			if tag, err := t.pool.Exec(t.ctx, insertKey, key, in); err != nil || tag.RowsAffected() == 0 {
				return err
			}
			reply, err := callProvider(t.ctx, key, in)
			if err != nil {
				return err
			}
			return store(t, key, reply)
		}, t.exec(createKeys)
	}
}

func (t *trial) storeInTransaction(key string, id int64) error {
	return pgx.BeginFunc(t.ctx, t.pool, func(tx pgx.Tx) error { return t.storeResult(tx, key, id) })
}

// storeInBatch commits in one round trip, which is possible only if no statement depends on the
// result of another.
func (t *trial) storeInBatch(key string, id int64) error {
	var batch pgx.Batch
	batch.Queue(insertApplied, id, "")
	batch.Queue(updateKey, key, id)
	return t.pool.SendBatch(t.ctx, &batch).Close()
}

// sendFunc sends messages to a broker without waiting between them, and then waits for all
// acknowledgements.
type sendFunc func(bodies [][]byte) error

const rawBatch = 256

// handwrittenPipeline starts a minimal outbox relay and a subscriber on broker b. The function that
// it returns inserts events into the outbox table and wakes the relay.
func handwrittenPipeline(t *trial, b broker) (publishFunc, error) {
	connect := rawNATS
	if b == viaKafka {
		connect = rawKafka
	}
	send, err := connect(t)
	if err != nil {
		return nil, err
	}

	committed := make(chan struct{}, 1)
	t.repeat(func() error {
		select {
		case <-committed:
			return t.drainOutbox(send)
		case <-t.ctx.Done():
			return nil
		}
	})

	return func(events ...event) error {
		var batch pgx.Batch
		for _, e := range events {
			batch.Queue("INSERT INTO outbox (body) VALUES ($1)", e.encode())
		}
		err := pgx.BeginFunc(t.ctx, t.pool, func(tx pgx.Tx) error { return tx.SendBatch(t.ctx, &batch).Close() })
		select {
		case committed <- struct{}{}:
		default: // the relay already has a wake-up pending
		}
		return err
	}, t.exec("CREATE TABLE outbox (id bigserial PRIMARY KEY, body bytea NOT NULL)")
}

// drainOutbox sends the outbox's rows in batches, oldest first, and deletes each batch once the
// broker has acknowledged it.
func (t *trial) drainOutbox(send sendFunc) error {
	for {
		var ids []int64
		var bodies [][]byte
		err := t.pool.QueryRow(t.ctx, `SELECT array_agg(id), array_agg(body ORDER BY id)
			FROM (SELECT * FROM outbox ORDER BY id LIMIT $1) t`, rawBatch).Scan(&ids, &bodies)
		if err != nil || len(ids) == 0 {
			return err
		}

		if err := send(bodies); err != nil {
			return err
		}
		if err := t.exec("DELETE FROM outbox WHERE id = ANY($1)", ids); err != nil {
			return err
		}
	}
}

// apply does the benchmark subscriber's work: it decodes the events in bodies and inserts a row for
// each into the table "applied", in one transaction and one round trip.
func (t *trial) apply(bodies ...[]byte) error {
	var batch pgx.Batch
	for _, body := range bodies {
		e, err := decode(body)
		if err != nil {
			return err
		}
		batch.Queue(insertApplied, e.ID, e.Group)
	}
	return t.pool.SendBatch(t.ctx, &batch).Close()
}

// rawNATS creates a JetStream stream, starts its subscriber, and returns the function that sends to
// it. It uses the NATS client directly.
func rawNATS(t *trial) (sendFunc, error) {
	conn, err := nats.Connect(t.nats)
	if err != nil {
		return nil, err
	}
	t.cleanup(conn.Close)

	js, err := jetstream.New(conn)
	if err != nil {
		return nil, err
	}
	stream, err := js.CreateStream(t.ctx, jetstream.StreamConfig{Name: t.name})
	if err != nil {
		return nil, err
	}

	return func(bodies [][]byte) (err error) {
		acks := make([]jetstream.PubAckFuture, len(bodies))
		for i, body := range bodies {
			if acks[i], err = js.PublishAsync(t.name, body); err != nil {
				return err
			}
		}
		for _, ack := range acks {
			select {
			case <-ack.Ok():
			case err := <-ack.Err():
				return err
			case <-t.ctx.Done():
				return t.ctx.Err()
			}
		}
		return nil
	}, t.consumeNATS(stream)
}

// consumeNATS starts a subscriber that applies the stream's messages in batches. It acknowledges
// only the last message of each batch, which under AckAllPolicy covers the others.
func (t *trial) consumeNATS(stream jetstream.Stream) error {
	const maxPending = 1000
	consumer, err := stream.CreateConsumer(t.ctx, jetstream.ConsumerConfig{
		Durable:       "insert",
		AckPolicy:     jetstream.AckAllPolicy,
		MaxAckPending: maxPending,
	})
	if err != nil {
		return err
	}

	received := make(chan jetstream.Msg, maxPending)
	subscription, err := consumer.Consume(func(m jetstream.Msg) { received <- m })
	if err != nil {
		return err
	}
	t.cleanup(subscription.Stop)

	t.repeat(func() error {
		var last jetstream.Msg
		var bodies [][]byte
		// Wait for one message, and then take those that have already arrived.
		for last == nil || len(received) > 0 && len(bodies) < rawBatch {
			select {
			case last = <-received:
				bodies = append(bodies, last.Data())
			case <-t.ctx.Done():
				return nil
			}
		}
		if err := t.apply(bodies...); err != nil {
			return err
		}
		return last.Ack()
	})
	return nil
}

// createTopic creates the Kafka topic for this benchmark run.
func (t *trial) createTopic(partitions int32) error {
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(t.kafkaDialer().address))
	if err != nil {
		return err
	}
	defer admin.Close()

	_, err = admin.CreateTopic(t.ctx, partitions, 1, nil, t.name)
	return err
}

// rawKafka creates a topic with one partition, starts its subscriber, and returns the function that
// sends to it. It uses the Kafka client directly.
func rawKafka(t *trial) (sendFunc, error) {
	if err := t.createTopic(1); err != nil {
		return nil, err
	}
	dialer := t.kafkaDialer()
	client, err := kgo.NewClient(kgo.SeedBrokers(dialer.address), dialer.option(),
		kgo.ConsumerGroup(t.name), kgo.ConsumeTopics(t.name), kgo.ProducerLinger(0))
	if err != nil {
		return nil, err
	}
	t.cleanup(client.Close)

	// The client commits offsets automatically. That is safe, because it commits only the records of
	// earlier polls, which have already been applied.
	t.repeat(func() error {
		fetches := client.PollRecords(t.ctx, rawBatch)
		if err := fetches.Err(); err != nil {
			return err
		}
		var bodies [][]byte
		fetches.EachRecord(func(r *kgo.Record) { bodies = append(bodies, r.Value) })
		return t.apply(bodies...)
	})

	return func(bodies [][]byte) error {
		records := make([]*kgo.Record, len(bodies))
		for i, body := range bodies {
			records[i] = &kgo.Record{Topic: t.name, Value: body}
		}
		return client.ProduceSync(t.ctx, records...).FirstErr()
	}, nil
}
