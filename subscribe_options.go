package retryproof

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/outbox"
)

// SubscribeOption is an option of [Client.Subscribe].
type SubscribeOption func(*subscription)

// Types limits the subscription to messages with one of the given Message.Type values. Others are
// acknowledged without a transaction or, without Config.Queue, never stored. During a deployment
// that adds a type, old replicas leave its messages to new ones.
func Types(types ...string) SubscribeOption {
	return func(s *subscription) {
		s.types = append(outbox.Types{}, slices.Sorted(slices.Values(append(s.types, types...)))...)
	}
}

// RenamedFrom declares that the subscription was renamed. Its waiting messages, handled IDs and
// dead letters stay under the name it first had, so old and new releases can run together. Keep the
// option for as long as the subscription exists. Package admin accepts either name.
func RenamedFrom(name string) SubscribeOption {
	return func(s *subscription) { s.formerName = name }
}

// WithConcurrency sets how many transactions each process runs concurrently for the subscription.
// The default is 16. Each holds a database connection, so Config.BackgroundConnections may allow fewer.
func WithConcurrency(n int) SubscribeOption { return func(s *subscription) { s.concurrency = n } }

// WithBatchSize lets up to n waiting messages share a transaction, which is faster for handlers that
// only insert rows. The default is 1. A message never waits for a batch to fill, and batches shrink
// if they are slow or conflict. Do not use it if the handler updates rows that other messages update
// too, or changes transaction-wide state, as SET LOCAL does. With Config.Topology.ShardKey it has no effect.
//
// In a batch, the middleware calls of all messages are nested around the one transaction.
// Middleware must then not hold a lock while it calls next, because next runs the middleware for
// the later messages. next may also return the error of another message.
func WithBatchSize(n int) SubscribeOption { return func(s *subscription) { s.batchSize = n } }

// WithPreload calls load once for each batch, before any middleware and outside the transaction. Use it
// with [WithBatchSize] to read what the messages need in one query, instead of one query for each.
//
// load must return ctx or a context derived from it, which the middleware and the handler receive. The batch
// may include duplicates and malformed messages, and must not be modified. load has no error result,
// because a failure must belong to one message: leave the data out, and let the handler read it.
func WithPreload(load func(ctx context.Context, batch []Message) context.Context) SubscribeOption {
	return func(s *subscription) { s.preload = load }
}

// WithMessageID takes each message's ID from extract, for producers that put it in the body or a
// custom header. The ID must be the same when a message is resent. An error or an empty ID
// dead-letters the message.
func WithMessageID(extract func(Message) (string, error)) SubscribeOption {
	return func(s *subscription) { s.identify = extract }
}

// WithMaxAttempts sets the number of attempts after which a failing message is dead-lettered. Only
// an error of the database, or with a code such as [retrytype.CodeUnavailable], is retried past that limit, for
// one to two days. No retry comes sooner than the error's RetryAfter.
//
// Without this option a message gets 20 attempts, which take about 15 minutes. If no other message
// succeeds in that time, the cause may be an outage, so its retries continue too.
func WithMaxAttempts(n int) SubscribeOption { return func(s *subscription) { s.maxAttempts = n } }

// WithHandlerTimeout limits the time of one transaction. The default is 80% of the
// queue's visibility timeout, or 24 seconds if the queue has none.
func WithHandlerTimeout(d time.Duration) SubscribeOption {
	return func(s *subscription) { s.timeout = d }
}

// WithMiddleware runs m around every delivery, including duplicates, outside the transaction.
// Calling next runs the transaction and the handler. The message is acknowledged if m returns nil,
// unless its batch fails; see [WithBatchSize]. The first middleware added is the outermost.
func WithMiddleware(m func(ctx context.Context, m Message, next func(context.Context) error) error) SubscribeOption {
	return func(s *subscription) { s.middleware = append(s.middleware, m) }
}
