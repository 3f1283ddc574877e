package sqs

import (
	"context"
	"slices"
	"sync"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

// batcher lets callers that wait at the same time share requests of up to ten entries, which is what SQS
// bills and limits. Each gets the verdict of its own entry.
type batcher[T any] struct {
	// send asks for some entries, and returns the verdict of each.
	send func(ctx context.Context, entries []T) []error
	// size is that of an entry, in bytes; all of a request have at most maxRequest.
	size func(T) int

	mu      sync.Mutex
	busy    int
	waiting []*entry[T]
}

type entry[T any] struct {
	ctx  context.Context
	what T
	done chan error
}

const (
	maxEntries = 10
	maxRequest = 1 << 20
	// lanes is how many requests are on their way at once before callers begin to share them.
	lanes = 4
)

func (b *batcher[T]) ask(ctx context.Context, what T) error {
	if ctx.Err() != nil {
		return stopped(ctx)
	}
	e := &entry[T]{ctx, what, make(chan error, 1)}
	b.mu.Lock()
	b.waiting = append(b.waiting, e)
	b.start()
	b.mu.Unlock()
	select {
	case err := <-e.done:
		return err
	case <-ctx.Done():
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if i := slices.Index(b.waiting, e); i >= 0 {
		b.waiting = slices.Delete(b.waiting, i, i+1)
		return stopped(ctx)
	}
	return unanswered(context.Cause(ctx))
}

func stopped(ctx context.Context) error {
	return broker.Unavailable("SQS was not asked: the caller had stopped waiting", context.Cause(ctx))
}

// start sends what waits while there are lanes. The caller holds the lock.
func (b *batcher[T]) start() {
	for b.busy < lanes && len(b.waiting) > 0 {
		n, bytes := 0, 0
		for n < min(len(b.waiting), maxEntries) {
			if bytes += b.size(b.waiting[n].what); n > 0 && bytes > maxRequest {
				break
			}
			n++
		}
		part := slices.Clone(b.waiting[:n])
		b.waiting = slices.Delete(b.waiting, 0, n)
		b.busy++
		go func() {
			b.run(part)
			b.mu.Lock()
			defer b.mu.Unlock()
			b.busy--
			b.start()
		}()
	}
}

// run asks for longer than the first caller waits: others may wait for longer.
func (b *batcher[T]) run(part []*entry[T]) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(part[0].ctx), requestTimeout)
	defer cancel()
	all := make([]T, len(part))
	for i, e := range part {
		all[i] = e.what
	}
	for i, err := range b.send(ctx, all) {
		part[i].done <- err
	}
}
