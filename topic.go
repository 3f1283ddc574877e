package retryproof

import (
	"context"

	"github.com/retryproof/retryproof/internal/client"
)

// Topic is a destination and source of events besides Config.Queue, which is the default topic. It is
// safe for concurrent use.
//
// Each topic has its own outbox and relay, so a topic that is down delays no other. Events are
// ordered only within a topic.
type Topic[Tx any] struct{ core client.TopicAPI }

// Topic defines a topic that sends events to q. To subscribe, q must also implement queue.Queue.
// Topic performs no I/O. The caller closes q after [Client.Run] has returned.
//
// name has the same syntax as Config.Service, and need not match the broker's name for the topic.
// Unsent events are stored under it, so every process of the service must give a name the same queue,
// and a process that calls Run must define it. Otherwise its events wait, and package admin reports them.
// They are never sent to another topic.
//
// The error has the code [retrytype.CodeInvalid] if name is invalid or already defined, if q is nil,
// or if the client has Config.Topology.ShardKey or a Region.
func (c *Client[Tx]) Topic(name string, q Sender) (*Topic[Tx], error) {
	t, err := c.core.Topic(name, q)
	if err != nil {
		return nil, err
	}
	return &Topic[Tx]{core: t}, nil
}

// Publish is like [Client.Publish], and sends the events to this topic only. Default IDs are numbered
// separately for each topic.
func (t *Topic[Tx]) Publish(ctx context.Context, tx Tx, events ...Event) error {
	return publish(ctx, t.core, tx, events)
}

// Subscribe is like [Client.Subscribe], and receives the messages of this topic only.
//
// name must be unique among the subscriptions of all topics, because the IDs of handled messages are
// stored under it. For the same reason a subscription cannot move to another topic; see [ErrUnsafeRelease].
// The error has the code [retrytype.CodeInvalid] if the topic's queue can only send.
func (t *Topic[Tx]) Subscribe(
	name string, handle func(ctx context.Context, tx Tx, m Message) error, config ...SubscriptionConfig,
) error {
	if handle == nil {
		return subscribe(t.core, name, nil, config)
	}
	untyped := func(ctx context.Context, tx any, m Message) error { return handle(ctx, tx.(Tx), m) }
	return subscribe(t.core, name, untyped, config)
}
