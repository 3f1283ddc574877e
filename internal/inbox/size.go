package inbox

// This file adapts the number of messages that a worker receives together.

import (
	"time"

	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
)

const (
	// maxReceived limits the messages that a worker receives together, unless Config.MaxBatch is
	// higher.
	maxReceived = 100

	// maxBatchBytes limits the bodies of the messages that share a transaction.
	maxBatchBytes = 4 << 20

	// batchTarget is the longest that a worker should take for the messages that it received
	// together. Their number adapts to it, so that neither they nor database locks are held for long.
	batchTarget = 250 * time.Millisecond

	// unbatchedTarget replaces batchTarget if each message has its own transaction. It is longer, because
	// no lock is held that long, and under load small receives would add to the load.
	unbatchedTarget = time.Second

	// togetherTarget replaces batchTarget for a batch handler. Its time is often the wait for a row that
	// every batch updates. Smaller batches do not shorten that wait, so they would shrink to one message.
	togetherTarget = 4 * time.Second

	// growthPause is how long the batch size may not grow after [Consumer.shrink].
	growthPause = 30 * time.Second
)

func (c *Consumer) batchSize() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.size
}

// bounds returns the most messages that a worker may receive together, and how long it should take for them.
// last are those that it has received before.
func (c *Consumer) bounds(last []queue.Delivery) (limit int, target time.Duration) {
	switch {
	case c.config.MaxBatch == 1: // receiving many together still saves round trips to the queue
		return maxReceived, unbatchedTarget

	// On SQLite, a single worker with a long target would keep all other writers waiting that long.
	case !c.config.Together || c.config.Concurrency == 1:
		return max(c.config.MaxBatch, maxReceived), batchTarget
	}

	// A second transaction might not start in time, so receive only what fits in one.
	bytes := 1
	for _, d := range last {
		bytes += len(d.Body)
	}
	fit := max(1, maxBatchBytes*len(last)/bytes)
	return min(c.config.MaxBatch, fit), min(togetherTarget, c.config.Timeout/6)
}

// resize sets how many messages to receive next, from the time that the last ones took.
func (c *Consumer) resize(last []queue.Delivery, began time.Time) {
	limit, target := c.bounds(last)
	now := c.config.Clock.Now()

	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Before(c.growAfter) { // a batch has failed recently; see shrink
		limit = min(limit, c.size)
	}
	c.size = min(limit, worker.NextBatch(c.size, len(last), now.Sub(began), target))
}

// shrink reduces the batch size to at most n and pauses its growth, after a batch has failed for a reason
// that the round cannot find by a search, such as a conflict with another transaction.
func (c *Consumer) shrink(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.size = max(1, min(c.size, n))
	c.growAfter = c.config.Clock.Now().Add(growthPause)
}
