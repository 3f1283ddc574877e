package kafka_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/retrytype"
)

func TestRebalance_InvalidatesOnlyMovedReceipts(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		cfg := fresh(2)
		cfg.Visibility = time.Hour
		first, second := open(t, url, cfg), open(t, url, cfg)
		produce(t, client(t, url, kgo.RecordPartitioner(kgo.ManualPartitioner())),
			&kgo.Record{Topic: cfg.Topic, Partition: 0}, &kgo.Record{Topic: cfg.Topic, Partition: 1})
		held := []queue.Delivery{next(t, first), next(t, first)}

		moved := next(t, second)
		ack(t, first, moved, false)
		ack(t, second, moved, true)
		for _, d := range held {
			ack(t, first, d, d.Position != moved.Position)
		}
	})
}

func TestReceive_UnusualRecordsDoNotBlock(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		cfg := fresh(1)
		q := open(t, url, cfg)
		other := client(t, url,
			kgo.DefaultProduceTopic(cfg.Topic),
			kgo.ProducerBatchMaxBytes(200<<20),
			kgo.BrokerMaxWriteBytes(300<<20),
			kgo.ProducerBatchCompression(kgo.ZstdCompression()),
		)
		produce(t, other, &kgo.Record{Value: []byte("no key")})
		produce(t, other, &kgo.Record{Key: []byte("tombstone")})
		produce(t, other, &kgo.Record{Value: make([]byte, 65<<20)}) // a few kilobytes when compressed
		send(t, q, message("ours", "g"))

		for i, want := range []queue.Message{{Body: []byte("no key")}, {Group: "tombstone"}, {}, message("ours", "g")} {
			d := next(t, q)
			if fmt.Sprint(d.Message) != fmt.Sprint(want) || d.Position != fmt.Sprint(cfg.Topic, "/0/", i) {
				t.Errorf("record %d: got %+v, want %+v", i, d, want)
			}
			ack(t, q, d, true)
		}
	})
}

func TestReceive_BacklogLargerThanBuffer(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		q := open(t, url, fresh(1))
		messages := brokertest.Messages("m", 100, 1)
		for i := range messages {
			messages[i].Body = make([]byte, 500<<10)
		}
		send(t, q, messages...)

		check(t, q.Nack(t.Context(), next(t, q), time.Second))
		brokertest.Drain(t, q, subscription, len(messages))
	})
}

func TestClose_RejectsLaterCalls(t *testing.T) {
	t.Parallel()
	url, _ := fake(t)
	q := open(t, url, fresh(1))
	check(t, errors.Join(q.Close(), q.Close()))

	_, receiveErr := q.Receive(t.Context(), subscription, 1, 0)
	for _, err := range []error{receiveErr, q.Send(t.Context(), message("m", "g"))} {
		if retrytype.CodeOf(err) != retrytype.CodeUnavailable {
			t.Errorf("got %v, want code %q", err, retrytype.CodeUnavailable)
		}
	}
}
