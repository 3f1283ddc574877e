package kafka_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/retryproof/retryproof/queue/kafka"
)

// copying returns a transformer that calls first for each record and then copies it.
func copying(t *testing.T, url, from, to, id string, first func(*kgo.Record) error) *kafka.Transformer {
	t.Helper()
	cfg := kafka.TransformerConfig{Group: from, TransactionalID: id, Batch: 7, Timeout: 10 * time.Second}
	tr, err := kafka.NewTransformer(url+"/"+from, cfg, func(_ context.Context, r *kgo.Record) ([]*kgo.Record, error) {
		if err := first(r); err != nil {
			return nil, err
		}
		return []*kgo.Record{{Topic: to, Value: r.Value}}, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(tr.Close)
	return tr
}

func pass(*kgo.Record) error { return nil }

// input creates two topics and writes n records to the first.
func input(t *testing.T, url string, n int) (from, to string, want []string) {
	t.Helper()
	in, out := fresh(2), fresh(1)
	open(t, url, in)
	open(t, url, out)
	c := client(t, url)
	for i := range n {
		v := fmt.Sprintf("%03d", i)
		produce(t, c, &kgo.Record{Topic: in.Topic, Key: []byte(v), Value: []byte(v)})
		want = append(want, v)
	}
	return in.Topic, out.Topic, want
}

func sameOnce(t *testing.T, url, topic string, want []string) {
	t.Helper()
	got := stored(t, url, topic, kgo.ReadCommitted())
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("the output has %q, want each once: %q", got, want)
	}
}

// An instance pauses mid-transaction and resumes after another one has taken over its ID.
func TestTransformer_FencedInstanceAddsNoOutput(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		from, to, want := input(t, url, 40)
		asleep, wake := make(chan struct{}), make(chan struct{})
		slept := false
		zombie := copying(t, url, from, to, from, func(*kgo.Record) error {
			if !slept {
				slept = true
				close(asleep)
				<-wake
			}
			return nil
		})
		ended := make(chan error)
		go func() {
			for {
				n, err := zombie.RunOnce(t.Context())
				if n > 0 || err != nil {
					ended <- err
					return
				}
			}
		}()
		<-asleep
		successor := copying(t, url, from, to, from, pass)
		done := run(t, successor, 1) // fences the zombie
		close(wake)
		if err := <-ended; err == nil {
			t.Error("the zombie has committed, want an error")
		}
		if _, err := zombie.RunOnce(t.Context()); err == nil {
			t.Error("the zombie recovered, want it to stay fenced")
		}
		run(t, successor, len(want)-done)
		sameOnce(t, url, to, want)
	})
}

// run calls RunOnce until atLeast records are committed, and returns the count.
func run(t *testing.T, tr *kafka.Transformer, atLeast int) int {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	done := 0
	for done < atLeast {
		n, err := tr.RunOnce(ctx)
		if err != nil || ctx.Err() != nil {
			t.Fatalf("RunOnce after %d records: %v, %v", done, err, ctx.Err())
		}
		done += n
	}
	return done
}

func TestTransformer_RetriesWithoutDuplicateOutput(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		from, to, want := input(t, url, 20)
		broken, failures := errors.New("broken"), 0
		tr := copying(t, url, from, to, from, func(r *kgo.Record) error {
			if string(r.Value) == "010" && failures < 2 {
				failures++
				return broken
			}
			return nil
		})
		for done := 0; done < len(want); {
			n, err := tr.RunOnce(t.Context())
			if err != nil && !errors.Is(err, broken) {
				t.Fatal(err)
			}
			done += n
		}
		if failures != 2 {
			t.Errorf("got %d failures, want 2", failures)
		}
		sameOnce(t, url, to, want)
	})
}

func TestTransformer_ReportsATopicThatItMayNotRead(t *testing.T) {
	t.Parallel()
	url, broker := fake(t)
	from, to, want := input(t, url, 1)
	tr := copying(t, url, from, to, from, pass)

	denied := broker.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Err: kerr.TopicAuthorizationFailed, Count: -1})
	until(t, "the error", func() bool {
		_, err := tr.RunOnce(t.Context())
		return errors.Is(err, kerr.TopicAuthorizationFailed)
	})

	denied.Remove()
	until(t, "the record", func() bool {
		n, _ := tr.RunOnce(t.Context()) // errors from before may still be buffered
		return n == 1
	})
	sameOnce(t, url, to, want)
}

func TestTransformer_ReportsAPartitionThatFailsBesideRecords(t *testing.T) {
	t.Parallel()
	url, broker := fake(t)
	from, to, _ := input(t, url, 0)
	tr := copying(t, url, from, to, from, pass)
	producer := client(t, url, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for range 50 {
		produce(t, producer, &kgo.Record{Topic: from, Partition: 0})
	}

	broker.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Partitions: []int32{1}, Err: kerr.TopicAuthorizationFailed, Count: -1})
	until(t, "a batch that also has the error", func() bool {
		n, err := tr.RunOnce(t.Context())
		produce(t, producer, &kgo.Record{Topic: from, Partition: 0})
		return n > 0 && errors.Is(err, kerr.TopicAuthorizationFailed)
	})
}

func TestTransformer_EndOfTheWaitIsNoError(t *testing.T) {
	t.Parallel()
	url, _ := fake(t)
	from, to, _ := input(t, url, 0)
	tr := copying(t, url, from, to, from, pass)

	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for _, ctx := range []context.Context{t.Context(), canceled} {
		if n, err := tr.RunOnce(ctx); n != 0 || err != nil {
			t.Errorf("got %d, %v; want no record and no error", n, err)
		}
	}
}

func TestNewTransformer_RejectsInvalidConfig(t *testing.T) {
	t.Parallel()
	for url, cfg := range map[string]kafka.TransformerConfig{
		"kafka://a:1/in":  {},
		"kafka://a:1":     {Group: "g", TransactionalID: "t"},
		"kafka://a:1/in2": {Group: "g", TransactionalID: "t", Batch: -1},
		"kafka://a:1/in3": {Group: "g", TransactionalID: "t", Timeout: time.Millisecond},
	} {
		if _, err := kafka.NewTransformer(url, cfg, nil); err == nil {
			t.Errorf("%s and %+v: got no error, want one", url, cfg)
		}
	}
}
