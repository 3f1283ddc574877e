package sqlite

import (
	"sync"
	"sync/atomic"

	"github.com/retryproof/retryproof/internal/goroutine"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// reentryGuard detects calls on the store from inside its own Transact. SQLite has a single writer,
// so such a call would deadlock and block all other writers until it timed out.
type reentryGuard struct {
	count  atomic.Int64
	inside sync.Map // IDs of the goroutines that are inside Transact
}

// enter marks the calling goroutine as inside a transaction until end is called.
func (t *reentryGuard) enter() (end func()) {
	id := goroutine.ID()
	t.inside.Store(id, true)
	t.count.Add(1)
	return func() {
		t.inside.Delete(id)
		t.count.Add(-1)
	}
}

// check returns an error if the calling goroutine is inside a transaction.
func (t *reentryGuard) check() error {
	if t.count.Load() == 0 {
		return nil
	}
	if _, ok := t.inside.Load(goroutine.ID()); !ok {
		return nil
	}
	return sqltable.Reject(retrytype.CodeInvalid,
		"sqlite: calling the store inside its own transaction would deadlock",
		"inside a transaction, use that transaction or its context; otherwise call the store before or after it",
	)
}
