package kafka_test

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof/queue/kafka"
	"github.com/retryproof/retryproof/retrytype"
)

func TestQueue_RecoversWhenTopicIsRecreated(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		cfg := fresh(2)
		// By default the client hides this error for a while.
		q, err := kafka.Open(t.Context(), url, cfg, kgo.KeepRetryableFetchErrors())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = q.Close() })
		send(t, q, message("before", "g"), message("lost", "g"))
		ack(t, q, next(t, q), true)

		admin := kadm.NewClient(client(t, url))
		if _, err := admin.DeleteTopic(t.Context(), cfg.Topic); err != nil {
			t.Fatal(err)
		}

		// The broker accepts messages until it learns of the deletion from the controller.
		until(t, "a send to fail", func() bool {
			err = q.Send(t.Context(), message("nowhere", "g"))
			return err != nil
		})
		if retrytype.CodeOf(err) != retrytype.CodeUnavailable {
			t.Errorf("Send without a topic: got %v, want %v", err, retrytype.CodeUnavailable)
		}
		open(t, url, cfg) // recreates the topic

		until(t, "the new topic", func() bool { return q.Send(t.Context(), message("after", "g")) == nil })
		for d := next(t, q); d.ID != "after"; d = next(t, q) {
			_, _ = q.Ack(t.Context(), d)
		}
	})
}

func TestQueue_ReadsTopicThatWasRecreatedWhileStopped(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		cfg := fresh(1)
		old := open(t, url, cfg)
		send(t, old, message("before", "g"))
		ack(t, old, next(t, old), true)
		check(t, old.Close())

		_, err := kadm.NewClient(client(t, url)).DeleteTopic(t.Context(), cfg.Topic)
		check(t, err)

		var q *kafka.Queue
		until(t, "a topic with another ID", func() bool {
			q = open(t, url, cfg)
			return q.Features().TopicID != old.Features().TopicID
		})
		send(t, q, message("first", "g"), message("second", "g"))
		if d := next(t, q); d.ID != "first" {
			t.Errorf("got %s, want the new topic's first message", d.ID)
		}
	})
}

// After a restore, an operator rewinds a subscription with Kafka's own tool.
func TestQueue_RedeliversAfterOffsetReset(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		cfg := fresh(1)
		old := open(t, url, cfg)
		send(t, old, message("ev_7", "g"), message("last", "g"))
		var applied applyCounter
		consume(t, old, nil, &applied)
		check(t, old.Close())

		admin := kadm.NewClient(client(t, url))
		start, err := admin.ListStartOffsets(t.Context(), cfg.Topic)
		check(t, err)
		check(t, admin.CommitAllOffsets(t.Context(), cfg.Topic+".test__credit", start.Offsets()))

		consume(t, open(t, url, cfg), nil, &applied) // with an empty database
		if got := applied.Load(); got != 2 {
			t.Errorf("ev_7 was applied %d times, want once in each database", got)
		}
	})
}
