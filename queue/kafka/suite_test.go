package kafka_test

import (
	"os"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/queuetest"
)

func TestQueue_Conformance(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		queuetest.Run(t, brokertest.Traits(), func(t testing.TB, w queuetest.Windows) queuetest.Driver {
			cfg := fresh(2)
			cfg.Visibility = w.Visibility
			d := brokertest.Driver(t, func(n *brokertest.Network) brokertest.Client {
				return open(t, url, cfg, kgo.Dialer(n.DialContext))
			})
			if url != os.Getenv(testservice.EnvKafka) {
				d.Crash, d.Silence = nil, nil // these wait for session timeouts, so only the real broker runs them
			}

			d.Inject = func(t testing.TB, m queue.Message) {
				r := &kgo.Record{Topic: cfg.Topic, Key: []byte("other"), Value: m.Body}
				if m.ID != "" {
					m.Headers["ce_id"] = m.ID
				}
				for name, value := range m.Headers {
					r.Headers = append(r.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
				}
				produce(t, client(t, url), r)
			}
			return d
		})
	})
}

func TestQueue_InteroperatesWithPython(t *testing.T) {
	t.Parallel()
	url, cfg := testservice.Kafka(t), fresh(1)
	brokertest.Interop(t, open(t, url, cfg), "kafka-python==3.0.13", "kafka", url, cfg.Topic)
}

func BenchmarkQueue(b *testing.B) { brokertest.Benchmark(b, open(b, testservice.Kafka(b), fresh(16))) }
