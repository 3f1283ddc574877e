//go:build integration

package drivers

// This file has the uses of the drivers' configurations for largest_test.go.

import (
	"cmp"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	dynamosdk "github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/kafka"
	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/queue/rabbitmq"
	"github.com/retryproof/retryproof/queue/sqs"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/dynamodb"
	"github.com/retryproof/retryproof/store/mysql"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/valkey"
)

func init() {
	configurations["postgres.Config"] = inRealTime(usePostgres)
	configurations["mysql.Config"] = inRealTime(useMySQL)
	configurations["dynamodb.Config"] = inRealTime(useDynamoDB)
	configurations["valkey.Config"] = inRealTime(useValkey)
	configurations["nats.Config"] = inRealTime(useNATS)
	configurations["kafka.Config"] = inRealTime(useKafka)
	configurations["rabbitmq.Config"] = inRealTime(useRabbitMQ)
	configurations["sqs.Config"] = inRealTime(useSQS)
	configurations["kafka.TransformerConfig"] = inRealTime(useTransformer)
}

func usePostgres(t *testing.T, config postgres.Config) error {
	config.URL, config.Schema, config.Migrate = testservice.Postgres(t), uniqueName(), true
	config.Features, config.Tables = []store.Feature{store.FeatureKeys}, []*store.Schema{claims.Schema}
	defer runStatement(t, config.URL, "DROP SCHEMA IF EXISTS "+config.Schema+" CASCADE")

	db, err := postgres.Open(t.Context(), config)
	if err != nil {
		return err
	}
	useStore(t, db)
	return db.Close()
}

func useMySQL(t *testing.T, config mysql.Config) error {
	config.URL, config.Migrate = testservice.FreshMySQL(t), true
	config.Features, config.Tables = []store.Feature{store.FeatureKeys}, []*store.Schema{claims.Schema}
	db, err := mysql.Open(t.Context(), config)
	if err != nil {
		return err
	}
	useStore(t, db)
	return db.Close()
}

func useValkey(t *testing.T, config valkey.Config) error {
	config.URL, config.Prefix = testservice.Valkey(t), uniqueName()
	config.Timeout = cmp.Or(config.Timeout, time.Minute) // the default is too short for a busy machine
	db, err := valkey.Open(config)
	if err != nil {
		return err
	}
	useStore(t, db)
	return db.Close()
}

// useQueue sends a message, and wants it delivered, and not again while it is held.
func useQueue(t *testing.T, q queue.Queue) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	const subscription = "test/ledger"
	must(t, q.Subscribe(ctx, subscription))
	must(t, q.Send(ctx, queue.Message{ID: "m1", Group: "g"}))

	var got []queue.Delivery
	for len(got) == 0 {
		var err error
		got, err = q.Receive(ctx, subscription, 1, time.Second)
		must(t, err)
	}
	if again, _ := q.Receive(ctx, subscription, 1, 200*time.Millisecond); len(again) > 0 {
		t.Error("a message that is being handled was delivered again")
	}
	if acknowledged, err := q.Ack(ctx, got[0]); !acknowledged || err != nil {
		t.Errorf("got %t, %v; want the message acknowledged", acknowledged, err)
	}
}

func useNATS(t *testing.T, config nats.Config) error {
	config.Stream, config.Subject = uniqueName(), uniqueName()
	q, err := nats.Dial(t.Context(), testservice.NATS(t), config)
	if err != nil {
		return err
	}
	useQueue(t, q)
	return q.Close()
}

func useKafka(t *testing.T, config kafka.Config) error {
	config.Topic, config.Partitions = uniqueName(), cmp.Or(config.Partitions, 1)
	q, err := kafka.Open(t.Context(), testservice.Kafka(t), config)
	if err != nil {
		return err
	}
	useQueue(t, q)
	return q.Close()
}

func useRabbitMQ(t *testing.T, config rabbitmq.Config) error {
	config.Exchange = uniqueName()
	q, err := rabbitmq.Dial(t.Context(), testservice.RabbitMQ(t), config)
	if err != nil {
		return err
	}
	useQueue(t, q)
	return q.Close()
}

func emulatedAWS(endpoint string) *aws.Config {
	keys := credentials.NewStaticCredentialsProvider("test", "test", "")
	return &aws.Config{Region: "eu-central-1", BaseEndpoint: &endpoint, Credentials: keys}
}

func useDynamoDB(t *testing.T, config dynamodb.Config) error {
	config.Table, config.Migrate, config.Tables = uniqueName(), true, []*store.Schema{claims.Schema}
	db, err := dynamodb.New(t.Context(), dynamosdk.NewFromConfig(*emulatedAWS(testservice.DynamoDB(t))), config)
	if err != nil {
		return err
	}
	useStore(t, db)
	return errors.Join(db.Drop(t.Context()), db.Close())
}

func useSQS(t *testing.T, config sqs.Config) error {
	config.AWS = emulatedAWS(testservice.SQS(t))
	q, err := sqs.Open(t.Context(), "sqs://eu-central-1/"+uniqueName(), config)
	if err != nil {
		return err
	}
	useQueue(t, q)
	return q.Close()
}

func useTransformer(t *testing.T, config kafka.TransformerConfig) error {
	url, topic := testservice.Kafka(t), uniqueName()
	config.Group, config.TransactionalID = topic, topic
	drop := func(context.Context, *kgo.Record) ([]*kgo.Record, error) { return nil, nil }
	transformer, err := kafka.NewTransformer(url+"/"+topic, config, drop)
	if err != nil {
		return err
	}
	defer transformer.Close()

	q, err := kafka.Open(t.Context(), url, kafka.Config{Topic: topic, Partitions: 1})
	must(t, err)
	must(t, q.Send(t.Context(), queue.Message{ID: "m1", Group: "g"}))

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	for committed := 0; committed == 0; {
		must(t, ctx.Err())
		committed, _ = transformer.RunOnce(ctx) // the broker may still be preparing the topic or the group
	}
	return q.Close()
}
