package retryproof

// Applications reach these methods through package admin. The tests of this package call them without
// its audit log, whose writes would meet the faults that they inject.

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/retrytype"
)

type Stats = control.Stats

type DeadLetter struct {
	control.DeadLetter
	Message Message
}

func (c *Client[Tx]) DeadLetters(ctx context.Context, subscription string, after *DeadLetter, limit int) (letters []DeadLetter, _ error) {
	if after == nil {
		after = new(DeadLetter)
	}
	page, err := c.deadLetters(ctx, subscription, &after.DeadLetter, limit)
	for _, letter := range page {
		letters = append(letters, DeadLetter{letter, letter.Message.(Message)})
	}
	return letters, err
}

func (c *Client[Tx]) Redrive(ctx context.Context, subscription, id string) error {
	return c.redrive(ctx, subscription, id, nil)
}

func (c *Client[Tx]) Discard(ctx context.Context, subscription, id string) error {
	return c.discard(ctx, subscription, id)
}

func (c *Client[Tx]) RecordConflict(ctx context.Context, id retrytype.ID, actor, detail string) (bool, error) {
	return c.recordConflict(ctx, id, actor, detail)
}

func (c *Client[Tx]) Stats(ctx context.Context) (Stats, error)            { return c.stats(ctx) }
func (c *Client[Tx]) Lag(ctx context.Context, name string) (int64, error) { return c.lagOf(ctx, name) }
func (c *Client[Tx]) Unsubscribe(ctx context.Context, name string) error {
	return c.unsubscribe(ctx, name)
}
func (c *Client[Tx]) FailingTasks(d time.Duration) []string { return c.failingTasks(d) }
