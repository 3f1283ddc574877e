package main

import (
	"context"
	"errors"
	"time"

	"github.com/IBM/sarama"
	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-kafka/v3/pkg/kafka"
	"github.com/ThreeDotsLabs/watermill-nats/v2/pkg/nats"
	"github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/components/forwarder"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/jackc/pgx/v5"
)

const outboxTopic = "outbox"

var logger = watermill.NewSlogLogger(nil)

// watermillPipeline uses Watermill's SQL Pub/Sub as the outbox, and its Forwarder as the relay.
func watermillPipeline(t *trial, b broker) (publishFunc, error) {
	outbox, err := sql.NewSubscriber(sql.BeginnerFromPgx(t.pool), sql.SubscriberConfig{
		SchemaAdapter:  sql.DefaultPostgreSQLSchema{SubscribeBatchSize: 1000},
		PollInterval:   5 * time.Millisecond,
		OffsetsAdapter: sql.DefaultPostgreSQLOffsetsAdapter{},
	}, logger)
	if err != nil {
		return nil, err
	}
	t.cleanup(func() { _ = outbox.Close() })
	if err := outbox.SubscribeInitialize(outboxTopic); err != nil {
		return nil, err
	}

	if b == viaDatabase {
		err = t.watermillConsume(outbox, outboxTopic)
	} else {
		err = t.watermillForward(outbox, b)
	}

	return func(events ...event) error {
		messages := make([]*message.Message, len(events))
		for i, e := range events {
			messages[i] = message.NewMessage(watermill.NewUUID(), e.encode())
			messages[i].Metadata.Set("group", e.Group)
		}

		return pgx.BeginFunc(t.ctx, t.pool, func(tx pgx.Tx) error {
			config := sql.PublisherConfig{SchemaAdapter: sql.DefaultPostgreSQLSchema{}}
			publisher, err := sql.NewPublisher(sql.TxFromPgx(tx), config, logger)
			if err != nil {
				return err
			}
			if b == viaDatabase {
				return publisher.Publish(outboxTopic, messages...)
			}
			wrapped := forwarder.NewPublisher(publisher, forwarder.PublisherConfig{ForwarderTopic: outboxTopic})
			return wrapped.Publish(t.name, messages...)
		})
	}, err
}

// watermillForward starts Watermill's Forwarder from outbox to broker b, and a subscriber on b.
func (t *trial) watermillForward(outbox message.Subscriber, b broker) error {
	connect := t.watermillNATS
	if b == viaKafka {
		connect = t.watermillKafka
	}
	publisher, subscriber, err := connect()
	if err != nil {
		return err
	}
	t.cleanup(func() { _ = publisher.Close() })

	relay, err := forwarder.NewForwarder(outbox, publisher, logger, forwarder.Config{ForwarderTopic: outboxTopic})
	if err != nil {
		return err
	}
	t.background(relay.Run)
	return t.watermillConsume(subscriber, t.name)
}

// watermillConsume starts a handler that inserts a row for each message of topic, and waits until
// it is running.
func (t *trial) watermillConsume(subscriber message.Subscriber, topic string) error {
	router, err := message.NewRouter(message.RouterConfig{}, logger)
	if err != nil {
		return err
	}
	router.AddConsumerHandler("insert", topic, subscriber, func(m *message.Message) error {
		return t.apply(m.Payload)
	})
	t.background(router.Run)

	select {
	case <-router.Running():
		return nil
	case <-t.ctx.Done():
		return context.Cause(t.ctx)
	}
}

// watermillNATS returns Watermill's JetStream publisher and subscriber. Only the subscriber creates
// the stream.
func (t *trial) watermillNATS() (message.Publisher, message.Subscriber, error) {
	js := nats.JetStreamConfig{AutoProvision: true, DurablePrefix: "insert", TrackMsgId: true, AckAsync: true}
	subscriber, subErr := nats.NewSubscriber(nats.SubscriberConfig{URL: t.nats, JetStream: js}, logger)

	js.AutoProvision = false // it would cost a request per message
	publisher, pubErr := nats.NewPublisher(nats.PublisherConfig{URL: t.nats, JetStream: js}, logger)
	return publisher, subscriber, errors.Join(subErr, pubErr)
}

// watermillKafka creates the topic, and returns Watermill's Kafka publisher and subscriber. They
// partition by event group, which keeps each group in order.
func (t *trial) watermillKafka() (message.Publisher, message.Subscriber, error) {
	if err := t.createTopic(kafkaPartitions); err != nil {
		return nil, nil, err
	}

	dialer := t.kafkaDialer()
	producing, consuming := kafka.DefaultSaramaSyncPublisherConfig(), kafka.DefaultSaramaSubscriberConfig()
	for _, c := range []*sarama.Config{producing, consuming} {
		c.Version = sarama.V3_0_0_0
		c.Consumer.Offsets.Initial = sarama.OffsetOldest
		c.Net.Proxy.Enable, c.Net.Proxy.Dialer = true, dialer
	}
	byGroup := kafka.NewWithPartitioningMarshaler(func(_ string, m *message.Message) (string, error) {
		return m.Metadata.Get("group"), nil
	})

	publisher, pubErr := kafka.NewPublisher(kafka.PublisherConfig{
		Brokers:               []string{dialer.address},
		Marshaler:             byGroup,
		OverwriteSaramaConfig: producing,
	}, logger)
	subscriber, subErr := kafka.NewSubscriber(kafka.SubscriberConfig{
		Brokers:               []string{dialer.address},
		Unmarshaler:           byGroup,
		ConsumerGroup:         t.name,
		OverwriteSaramaConfig: consuming,
	}, logger)
	return publisher, subscriber, errors.Join(pubErr, subErr)
}
