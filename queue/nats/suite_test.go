package nats_test

import (
	"context"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/queue/queuetest"
)

// fresh returns a plain client and the configuration of a stream that is deleted after the test.
func fresh(t testing.TB) (jetstream.JetStream, nats.Config) {
	t.Helper()
	nc, err := natsgo.Connect(testservice.NATS(t), natsgo.Timeout(time.Minute))
	brokertest.Check(t, err)
	js, err := jetstream.New(nc)
	brokertest.Check(t, err)

	name := brokertest.Name()
	t.Cleanup(func() {
		_ = js.DeleteStream(context.Background(), name)
		_ = js.DeleteKeyValue(context.Background(), name+"_subscriptions")
		nc.Close()
	})
	return js, nats.Config{Stream: name, Subject: name}
}

func dial(t testing.TB, url string, cfg nats.Config) *nats.Queue {
	t.Helper()
	q, err := nats.Dial(t.Context(), url, cfg)
	brokertest.Check(t, err)
	t.Cleanup(func() { _ = q.Close() })
	return q
}

func TestQueue_Conformance(t *testing.T) {
	t.Parallel()
	url := testservice.NATS(t)
	queuetest.Run(t, brokertest.Traits(), func(t testing.TB, w queuetest.Windows) queuetest.Driver {
		js, cfg := fresh(t)
		cfg.DedupWindow, cfg.Visibility, cfg.Partitions = w.DedupWindow, w.Visibility, 4

		d := brokertest.Driver(t, func(n *brokertest.Network) brokertest.Client { return dial(t, n.URL(url), cfg) })
		d.Inject = func(t testing.TB, m queue.Message) {
			msg := &natsgo.Msg{Subject: cfg.Subject + ".other", Header: natsgo.Header{}, Data: m.Body}
			for name, value := range m.Headers {
				msg.Header.Set(name, value)
			}
			_, err := js.PublishMsg(t.Context(), msg, jetstream.WithMsgID(m.ID))
			brokertest.Check(t, err)
		}
		return d
	})
}

func TestQueue_InteroperatesWithPython(t *testing.T) {
	t.Parallel()
	url := testservice.NATS(t)
	_, cfg := fresh(t)
	brokertest.Interop(t, dial(t, url, cfg), "nats-py==2.17.0", "nats", url, cfg.Stream)
}

func BenchmarkQueue(b *testing.B) {
	_, cfg := fresh(b)
	brokertest.Benchmark(b, dial(b, testservice.NATS(b), cfg))
}
