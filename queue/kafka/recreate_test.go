package kafka_test

import (
	"context"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/queue/kafka"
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
		if err := q.Send(t.Context(), message("nowhere", "g")); retryproof.CodeOf(err) != retryproof.CodeUnavailable {
			t.Errorf("Send without a topic: got %v, want %v", err, retryproof.CodeUnavailable)
		}
		open(t, url, cfg) // recreates the topic

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for err = q.Send(ctx, message("after", "g")); err != nil; err = q.Send(ctx, message("after", "g")) {
			if ctx.Err() != nil {
				t.Fatalf("the new topic is not found: %v", err)
			}
		}
		for ctx.Err() == nil {
			ds, _ := q.Receive(ctx, 1) // errors refer to the deleted topic
			for _, d := range ds {
				if d.ID == "after" {
					ack(t, q, d, true)
					return
				}
			}
		}
		t.Error("no message was delivered from the new topic")
	})
}
