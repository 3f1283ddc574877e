package inbox

import (
	"context"

	"github.com/retryproof/retryproof/queue"
)

// New returns a consumer. write applies one message and reports false for a duplicate.
func New(source Source, write func(context.Context, queue.Delivery) (bool, error), config Config) (*Consumer, error) {
	c, err := newConsumer(source, config)
	if err != nil {
		return nil, err
	}
	c.write = func(ctx context.Context, d queue.Delivery) (bool, error) {
		first, err := write(ctx, d)
		if err != nil {
			err = &unhandled{err}
		}
		return first, err
	}
	return c, nil
}
