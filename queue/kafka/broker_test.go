package kafka_test

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/kafka"
)

// onBoth runs a test against kfake and against a real broker.
func onBoth(t *testing.T, test func(t *testing.T, url string)) {
	t.Helper()
	t.Run("queue=kafka", func(t *testing.T) {
		t.Parallel()
		url, _ := fake(t)
		test(t, url)
	})
	t.Run("queue=kafka-server", func(t *testing.T) {
		t.Parallel()
		test(t, testservice.Kafka(t))
	})
}

// fake starts an in-process broker.
func fake(t testing.TB, options ...kfake.Opt) (url string, broker *kfake.Cluster) {
	t.Helper()
	broker, err := kfake.NewCluster(append([]kfake.Opt{kfake.NumBrokers(1)}, options...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(broker.Close)
	return "kafka://" + broker.ListenAddrs()[0], broker
}

var (
	check   = brokertest.Check
	message = brokertest.Message
	send    = brokertest.Send
	next    = brokertest.Next
	ack     = brokertest.Ack
	until   = brokertest.Eventually
)

const subscription = brokertest.Subscription

// fresh returns a configuration with a unique topic.
func fresh(partitions int) kafka.Config {
	return kafka.Config{Topic: brokertest.Name(), Partitions: partitions}
}

func open(t testing.TB, url string, cfg kafka.Config, options ...kgo.Opt) *kafka.Queue {
	t.Helper()
	q, err := kafka.Open(t.Context(), url, cfg, options...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = q.Close()
		if url == os.Getenv(testservice.EnvKafka) { // leftover topics slow down the shared broker
			_, _ = kadm.NewClient(client(t, url)).DeleteTopic(context.Background(), cfg.Topic)
		}
	})
	return q
}

// client returns a plain Kafka client.
func client(t testing.TB, url string, options ...kgo.Opt) *kgo.Client {
	t.Helper()
	c, err := kgo.NewClient(append([]kgo.Opt{kgo.SeedBrokers(strings.TrimPrefix(url, "kafka://")), kgo.MetadataMinAge(100 * time.Millisecond)}, options...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func produce(t testing.TB, c *kgo.Client, rs ...*kgo.Record) {
	t.Helper()
	if err := c.ProduceSync(t.Context(), rs...).FirstErr(); err != nil {
		t.Fatal(err)
	}
}

// stored returns the values in a single-partition topic. It appends a marker to find the end.
func stored(t testing.TB, url, topic string, level kgo.IsolationLevel) []string {
	t.Helper()
	const last = "the end"
	c := client(t, url, kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(level))
	produce(t, c, &kgo.Record{Topic: topic, Value: []byte(last)})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var out []string
	for ctx.Err() == nil {
		for r := range c.PollFetches(ctx).RecordsAll() {
			if string(r.Value) == last {
				return out
			}
			if string(r.Value) != "" {
				out = append(out, string(r.Value))
			}
		}
	}
	t.Fatal("timed out before reading the end marker")
	return nil
}
