package postgres

import (
	"context"
	"slices"
	"sync"

	"github.com/retryproof/retryproof/store"
)

// Updates share a transaction, and small reads of one table share a query. Otherwise each would hold a
// connection for a round trip, and the group commits would queue for the pool behind all of them.
const (
	maxReaders    = 2 // queries in flight per table; later reads wait and share the next one
	maxSharedKeys = 2 // larger reads have their own query
)

// readers holds the state of one table's shared reads.
type readers struct {
	mu      sync.Mutex
	running int
	next    *sharedRead // it has not started, so it sees every commit that its callers have seen
}

type sharedRead struct {
	keys []store.Key
	done chan struct{}
	rows []store.Row
	err  error
}

// Read implements store.DB. Small reads of one table are limited to maxReaders concurrent queries.
// Callers beyond that add their keys to one shared query, which starts when a running one finishes.
func (d *database) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	// maxSharedKeys is 2, so comparing the first and last key covers them all.
	if len(keys) == 0 || len(keys) > maxSharedKeys || keys[0].Table != keys[len(keys)-1].Table {
		return d.read(ctx, keys)
	}

	r := &d.statements(keys[0].Table).readers
	r.mu.Lock()
	if r.running < maxReaders {
		r.running++
		r.mu.Unlock()
		defer d.readNext(r)
		return d.read(ctx, keys)
	}

	if r.next == nil {
		r.next = &sharedRead{done: make(chan struct{})}
	}
	shared, at := r.next, len(r.next.keys)
	shared.keys = append(shared.keys, keys...)
	r.mu.Unlock()

	select {
	case <-ctx.Done():
		return nil, store.Unavailable(context.Cause(ctx))
	case <-shared.done:
	}
	if shared.err != nil {
		return nil, shared.err
	}
	return slices.Clone(shared.rows[at : at+len(keys)]), nil
}

// readNext is called when one of a table's limited concurrent queries has finished. If reads have
// queued up in the meantime, it starts one query for all of them in its place. Otherwise it frees
// the place.
func (d *database) readNext(r *readers) {
	r.mu.Lock()
	defer r.mu.Unlock()

	shared := r.next
	r.next = nil
	if shared == nil {
		r.running--
		return
	}
	go func() {
		defer d.readNext(r)
		defer close(shared.done)
		shared.rows, shared.err = d.read(context.Background(), shared.keys) // Config.Timeout limits it
	}()
}
