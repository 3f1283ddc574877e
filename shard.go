package retryproof

import (
	"cmp"
	"context"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
)

// WithShardKey returns a copy of ctx with a shard key, for calls that have no scope to derive one from;
// see Config.ShardKey. On a sharded database, [Client.Transact] needs it in order to publish. Calls that take
// an ID, such as [Runner.Report], search every shard without it.
func WithShardKey(ctx context.Context, key string) context.Context {
	return core.WithShardKey(ctx, key)
}

// ShardBy derives the shard key of the handler's transaction from the message. The default is the
// header "shardkey", which holds the key of the transaction that published it. key must return the same
// for every delivery, and is called only if Config.ShardKey is set.
func ShardBy(key func(Message) string) SubscribeOption {
	return func(s *subscription) { s.shardBy = key }
}

// route returns ctx with the shard key of a request.
func (c *Client[Tx]) route(ctx context.Context, scope retrytype.Scope) context.Context {
	if c.config.ShardKey == nil {
		return ctx
	}

	key := scope.Caller
	if !c.ofMessage(scope) {
		key = c.config.ShardKey(scope)
	}
	return core.WithShardKey(ctx, cmp.Or(key, core.DefaultShardKey))
}
