package rabbitmq_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/queuetest"
	"github.com/retryproof/retryproof/queue/rabbitmq"
)

var (
	check   = brokertest.Check
	message = brokertest.Message
	send    = brokertest.Send
	next    = brokertest.Next
	ack     = brokertest.Ack
	until   = brokertest.Eventually
)

const subscription = brokertest.Subscription

// client deletes the queues of its subscriptions after the test.
type client struct {
	*rabbitmq.Queue
	names *sync.Map
}

func (c client) Subscribe(ctx context.Context, name string) error {
	c.names.Store(broker.SafeName(name, 100), true)
	return c.Queue.Subscribe(ctx, name)
}

// fixture is a unique exchange on the test server.
type fixture struct {
	rabbitmq.Config
	url   string
	plain *amqp.Channel // a channel that does not use the driver
	names sync.Map
}

func fresh(t testing.TB, partitions int) *fixture {
	t.Helper()
	f := &fixture{url: testservice.RabbitMQ(t), Config: rabbitmq.Config{Exchange: brokertest.Name(), Partitions: partitions}}
	conn, err := amqp.Dial(f.url)
	check(t, err)
	f.plain, err = conn.Channel()
	check(t, err)

	t.Cleanup(func() {
		for name := range f.names.Range {
			prefix := fmt.Sprint(f.Exchange, ".", name, ".")
			_, _ = f.plain.QueueDelete(prefix+"members", false, false, false)
			for i := range partitions {
				_, _ = f.plain.QueueDelete(fmt.Sprint(prefix, i), false, false, false)
				_, _ = f.plain.QueueDelete(fmt.Sprint(prefix, i, ".progress"), false, false, false)
			}
		}
		_ = conn.Close()
	})
	return f
}

func (f *fixture) dial(t testing.TB, url string) client {
	t.Helper()
	q, err := rabbitmq.Dial(t.Context(), url, f.Config)
	check(t, err)
	t.Cleanup(func() { _ = q.Close() })
	return client{q, &f.names}
}

func TestQueue_Conformance(t *testing.T) {
	t.Parallel()
	testservice.RabbitMQ(t)
	queuetest.Run(t, brokertest.Traits(), func(t testing.TB, w queuetest.Windows) queuetest.Driver {
		f := fresh(t, 2)
		f.Visibility = w.Visibility
		d := brokertest.Driver(t, func(n *brokertest.Network) brokertest.Client { return f.dial(t, n.URL(f.url)) })

		d.Inject = func(t testing.TB, m queue.Message) {
			p := amqp.Publishing{MessageId: m.ID, Headers: amqp.Table{}, Body: m.Body}
			for name, value := range m.Headers {
				p.Headers[name] = value
			}
			check(t, f.plain.PublishWithContext(t.Context(), f.Exchange, "any.key", false, false, p))
		}
		return d
	})
}

func TestQueue_InteroperatesWithPython(t *testing.T) {
	t.Parallel()
	f := fresh(t, 2)
	brokertest.Interop(t, f.dial(t, f.url), "pika==1.5.2", "rabbitmq", f.url, f.Exchange)
}

func BenchmarkQueue(b *testing.B) {
	f := fresh(b, 4)
	brokertest.Benchmark(b, f.dial(b, f.url))
}
