package rabbitmq

import (
	"context"
	"errors"
	"net/url"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

const (
	// heartbeat is the AMQP heartbeat timeout. The AMQP library closes a silent connection after 1.5
	// times as long. RabbitMQ takes up to 3 times as long to free that connection's queues for other
	// consumers.
	heartbeat = 6 * time.Second
	// setupTimeout limits opening the driver, declaring a subscription and one round of partition
	// balancing. Each new quorum queue must wait for a Raft election.
	setupTimeout = 30 * time.Second
)

// link is an AMQP connection that is opened on first use and reopened after a failure.
type link struct {
	url string
	// dialing is a lock that serializes connection attempts. It is a channel so that a waiting
	// caller can give up when its context ends.
	dialing chan struct{}
	conn    atomic.Pointer[amqp.Connection]
	closed  atomic.Bool
	// blocked is set while the server blocks publishers because it is low on memory or disk.
	blocked atomic.Bool
}

func newLink(url string) *link { return &link{url: url, dialing: make(chan struct{}, 1)} }

// connect returns the open AMQP connection, and dials a new one if there is none. It also keeps
// l.blocked up to date for that connection.
func (l *link) connect(ctx context.Context) (*amqp.Connection, error) {
	select {
	case l.dialing <- struct{}{}:
		defer func() { <-l.dialing }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if l.closed.Load() {
		return nil, broker.ErrClosed
	}
	if conn := l.conn.Load(); conn != nil && !conn.IsClosed() {
		return conn, nil
	}

	conn, err := amqp.DialConfig(l.url, amqp.Config{
		Dial:       amqp.DefaultDial(broker.RequestTimeout),
		Heartbeat:  heartbeat,
		Properties: amqp.Table{"connection_name": "retryproof"},
	})
	if malformed, ok := errors.AsType[*url.Error](err); ok {
		return nil, malformed.Err // the outer error contains the password
	}
	if err != nil {
		return nil, err
	}

	l.conn.Store(conn)
	if l.closed.Load() { // close ran during the dial, and has missed this connection.
		l.close()
	}
	notifications := conn.NotifyBlocked(make(chan amqp.Blocking, 1))
	go func() {
		for n := range notifications {
			l.blocked.Store(n.Active)
		}
		l.blocked.Store(false)
	}()
	return conn, nil
}

// open returns a new AMQP channel on which setup has succeeded. The AMQP library ignores contexts,
// so setup may still be running when open returns an error; the channel is closed afterwards.
func (l *link) open(ctx context.Context, setup func(*amqp.Channel) error) (*amqp.Channel, error) {
	// opened is unbuffered, so a send on it succeeds only if the caller takes the AMQP channel. If the
	// caller has given up, the goroutine closes that AMQP channel instead of leaking it.
	opened, failed := make(chan *amqp.Channel), make(chan error, 1)
	go func() {
		var ch *amqp.Channel
		conn, err := l.connect(ctx)
		if err == nil {
			ch, err = conn.Channel()
		}
		if err != nil {
			failed <- err
			return
		}

		if err := setup(ch); err != nil {
			failed <- err
		} else {
			select {
			case opened <- ch:
				return
			case <-ctx.Done():
			}
		}
		_ = ch.Close()
	}()

	select {
	case ch := <-opened:
		return ch, nil
	case err := <-failed:
		return nil, broker.Unavailable("RabbitMQ request failed", err)
	case <-ctx.Done():
		return nil, broker.Unavailable("RabbitMQ did not respond", context.Cause(ctx))
	}
}

// do opens an AMQP channel, calls use with it and closes it.
func (l *link) do(ctx context.Context, use func(*amqp.Channel) error) error {
	ch, err := l.open(ctx, use)
	if err == nil {
		discard(ch)
	}
	return err
}

// discard closes ch without waiting for the server.
func discard(ch *amqp.Channel) { go func() { _ = ch.Close() }() }

func (l *link) close() {
	l.closed.Store(true)
	if conn := l.conn.Load(); conn != nil {
		_ = conn.CloseDeadline(time.Now().Add(2 * time.Second))
	}
}
