package kafka_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/kafka"
)

// outcome sends one message within two seconds and says what is known of it.
func outcome(t *testing.T, q *kafka.Queue, m queue.Message) (retryproof.Outcome, retryproof.Code) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	err := q.Send(ctx, m)
	if err == nil {
		t.Fatalf("Send(%q): got nil, want an error", m.ID)
	}
	return retryproof.OutcomeOf(err), retryproof.CodeOf(err)
}

func TestWhatNoBrokerCanHaveIsNotDone(t *testing.T) {
	t.Parallel()
	url, broker := fake(t)
	cfg := fresh(1)
	q := open(t, url, cfg)
	fault := broker.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicas, Count: -1})
	if got, code := outcome(t, q, message("refused", "g")); got != retryproof.NotDone || code != retryproof.CodeUnavailable {
		t.Errorf("too few replicas: got %v and %v, want %v and %v", got, code, retryproof.NotDone, retryproof.CodeUnavailable)
	}
	fault.Remove()
	send(t, q, message("taken", "g"))
	if got, want := stored(t, url, cfg.Topic, kgo.ReadCommitted()), []string{"taken"}; !slices.Equal(got, want) {
		t.Errorf("the topic has %q, want %q", got, want)
	}
}

// The brokers write the message, and each time the sender hears that they may have not.
func TestAnUnknownMessageThatIsSentAgainIsStoredOnce(t *testing.T) {
	t.Parallel()
	url, broker := fake(t)
	cfg := fresh(1)
	q := open(t, url, cfg)
	fault := broker.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicasAfterAppend, Count: -1})
	for range 2 {
		if got, _ := outcome(t, q, message("m1", "g")); got != retryproof.Unknown {
			t.Errorf("got %v, want %v", got, retryproof.Unknown)
		}
	}
	time.AfterFunc(time.Second, func() { fault.Remove() }) // not before the Send: once the first is through, another is a new message
	send(t, q, message("m1", "g"))
	if got, want := stored(t, url, cfg.Topic, kgo.ReadCommitted()), []string{"m1"}; !slices.Equal(got, want) {
		t.Errorf("the topic has %q, want %q", got, want)
	}
}

func TestTheLargestMessageIsTaken(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		q := open(t, url, fresh(1))
		m := message("m1", "g")
		m.Body = make([]byte, q.Features().MaxMessageBytes+4000)
		for { // down to the first that is not refused before it is sent
			err := q.Send(t.Context(), m)
			if err == nil {
				break
			}
			if retryproof.CodeOf(err) != retryproof.CodePermanent || len(m.Body) < 1<<20-1000 {
				t.Fatalf("%d bytes: got %v, want it taken or refused for good", len(m.Body), err)
			}
			m.Body = m.Body[:len(m.Body)-1]
		}
		if got := next(t, q); len(got.Body) != len(m.Body) {
			t.Errorf("got %d bytes, want %d", len(got.Body), len(m.Body))
		}
	})
}

// A topic may take less, or more, than Kafka does by default. Messages that are sent at the
// same time share a batch, which has the same limit.
func TestTheTopicSaysHowLargeABatchIs(t *testing.T) {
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
		var wg sync.WaitGroup
		for i := range 10 {
			wg.Go(func() {
				m := message(fmt.Sprint(i), "g")
				m.Body = make([]byte, size)
				if err := q.Send(t.Context(), m); err != nil {
					t.Errorf("%s: %v", topic, err)
				}
			})
		}
		wg.Wait()
	}
}
