package retryproof

import (
	"cmp"
	"context"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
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

// checkShardKey returns an error unless Config.ShardKey maps a sample as in the first sharded release.
// Otherwise a retry could look for its key on another shard, and run again. Most calls perform no I/O.
func (c *Client[Tx]) checkShardKey() error {
	if !c.control.Scheduler.Sharded() || c.sameShardKey.Load() {
		return nil
	}

	sample := retrytype.EscapeID(c.config.ShardKey(retrytype.Scope{Caller: "Org-1/user:2@example.com"}))
	first, err := store.Identify(context.Background(), c.db, "shard key of "+c.config.Service, sample) // the driver sets deadlines
	if err = cmp.Or(err, require(first == sample, "it differs from the sample in the identities table")); err != nil {
		return &retrytype.Error{Code: retrytype.CodeUnavailable, Message: "cannot confirm that Config.ShardKey is unchanged", Err: err}
	}

	c.sameShardKey.Store(true)
	return nil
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
