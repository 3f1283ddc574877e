package inbox

import (
	"context"
	"errors"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// TxHandler writes a message's effect into rows of yours. An error rolls all of it back, and the
// message comes again, or is parked, as [Handler] says. It must not act outside.
type TxHandler[T any] func(ctx context.Context, tx T, d queue.Delivery) error

// NewTxConsumer returns a consumer whose handler runs in a transaction of your database. The
// message's id commits with what the handler wrote, so that a repeat finds it and writes nothing.
// The database needs [Tables].
//
// Config.Consumer is required. Messages that are parked are kept in the same database, unless
// Config.Parked says otherwise.
func NewTxConsumer[T any](source Source, db store.Transactor[T], handle TxHandler[T], config Config) (*Consumer, error) {
	if config.Consumer == "" {
		return nil, errors.New("inbox: Consumer is missing: it names the one who has seen a message")
	}
	if config.Parked == nil {
		config.Parked = In(db)
	}
	c, err := newConsumer(source, config)
	if err != nil {
		return nil, err
	}
	c.write = func(ctx context.Context, d queue.Delivery) (first bool, err error) {
		key, now := core.InboxKey{Consumer: c.config.Consumer, EventID: d.ID}, c.config.Clock.Now()
		err = db.Transact(ctx, store.TxOptions{Lock: digest(DeadLetterKey{key.Consumer, key.EventID})}, func(_ context.Context, tx T) error {
			if first, err = In(db.Within(tx)).Once(ctx, key, now); err != nil || !first {
				return err
			}
			if err := handle(ctx, tx, d); err != nil {
				return &unhandled{err}
			}
			return nil
		})
		return first, err
	}
	return c, nil
}
