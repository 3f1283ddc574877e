package kafka_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/kafka"
	"github.com/retryproof/retryproof/retrytype"
)

// outcome sends one message with a short deadline and classifies the error.
func outcome(t *testing.T, q *kafka.Queue, m queue.Message) (retrytype.Outcome, retrytype.Code) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	err := q.Send(ctx, m)
	if err == nil {
		t.Fatalf("Send(%q): got nil, want an error", m.ID)
	}
	return retrytype.OutcomeOf(err), retrytype.CodeOf(err)
}

// The driver sees only the timeout, and not whether one of the rejected attempts was stored.
func TestSend_TimeoutAfterRejectionsIsUnknown(t *testing.T) {
	t.Parallel()
	url, broker := fake(t)
	cfg := fresh(1)
	q := open(t, url, cfg)
	fault := broker.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicas, Count: -1})
	if got, code := outcome(t, q, message("rejected", "g")); got != retrytype.Unknown || code != retrytype.CodeUnavailable {
		t.Errorf("too few replicas: got %v and %v, want %v and %v", got, code, retrytype.Unknown, retrytype.CodeUnavailable)
	}
	fault.Remove()
	send(t, q, message("taken", "g"))
	if got, want := stored(t, url, cfg.Topic, kgo.ReadCommitted()), []string{"taken"}; !slices.Equal(got, want) {
		t.Errorf("the topic has %q, want %q", got, want)
	}
}

func TestSend_AcceptsLargestMessage(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		q := open(t, url, fresh(1))
		m := message("m1", "g")
		m.Body = make([]byte, q.Features().MaxMessageBytes+4000)
		for { // shrink the body until it passes the size check
			err := q.Send(t.Context(), m)
			if err == nil {
				break
			}
			if retrytype.CodeOf(err) != retrytype.CodePermanent || len(m.Body) < 1<<20-1000 {
				t.Fatalf("%d bytes: got %v, want nil or a permanent error", len(m.Body), err)
			}
			m.Body = m.Body[:len(m.Body)-1]
		}
		if got := next(t, q); len(got.Body) != len(m.Body) {
			t.Errorf("got %d bytes, want %d", len(got.Body), len(m.Body))
		}
	})
}

func TestSend_UsesTopicSizeLimit(t *testing.T) {
	t.Parallel()
	url, broker := fake(t)
	for topic, limit := range map[string]int{"small": 20_000, "large": 5_000_000} {
		if err := broker.CreateTopic(topic, 1, map[string]string{"max.message.bytes": fmt.Sprint(limit)}); err != nil {
			t.Fatal(err)
		}
		q := open(t, url+"/"+topic, kafka.Config{})
		size := q.Features().MaxMessageBytes
		if size < limit-4000 || size > limit {
			t.Errorf("%s: got a largest body of %d bytes, want a little less than %d", topic, size, limit)
		}
		messages := brokertest.Messages("m", 4, 1)
		for i := range messages {
			messages[i].Body = make([]byte, size)
		}
		send(t, q, messages...)

		messages[0].Body = make([]byte, limit)
		err := q.Send(t.Context(), messages[0])
		if retrytype.CodeOf(err) != retrytype.CodePermanent || !strings.Contains(err.Error(), "max.message.bytes") {
			t.Errorf("%s: got %v, want a permanent error that names the setting", topic, err)
		}
	}
}

// The broker may have stored the first attempt. Later rejections must not turn that into NotDone.
func TestSend_UnconfirmedWriteStaysUnknown(t *testing.T) {
	t.Parallel()
	url, broker := fake(t)
	q := open(t, url, fresh(1))
	send(t, q, message("first", "g"))

	broker.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicasAfterAppend, Count: 1})
	broker.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicas, Count: -1})
	if got, _ := outcome(t, q, message("m1", "g")); got != retrytype.Unknown {
		t.Errorf("got %v, want %v", got, retrytype.Unknown)
	}
}

func TestSend_BrokerRejectionKeepsGroupOrder(t *testing.T) {
	t.Parallel()
	url, broker := fake(t)
	q := open(t, url, fresh(1))
	send(t, q, message("first", "g0"))

	messages := brokertest.Messages("m", 6, 1)
	for i := range messages {
		messages[i].Body = make([]byte, 600<<10) // one request each
	}
	broker.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.InvalidRecord, Count: 1})
	if err := q.Send(t.Context(), messages...); queue.ErrorAt(err, 5) == nil {
		t.Errorf("got %v, want the last message to fail with the first", err)
	}

	send(t, q, messages...)
	brokertest.Drain(t, q, subscription, 7)
}
