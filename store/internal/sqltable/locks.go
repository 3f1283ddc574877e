package sqltable

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// noWait is the lock timeout of an update that must not wait on its connection. Zero would disable the
// timeout.
const noWait = time.Millisecond

// lockPause is the time between two tries of an update whose rows are locked.
var lockPause = backoff.Doubling{Min: 4 * time.Millisecond, Max: time.Second}

// LockWaits keeps updates that wait for a lock from using up a connection pool.
//
// A wait in the server holds a connection, so only one or two updates may do that. The others fail
// immediately, and try again after a pause. They do not queue for a turn in the server, because an update
// whose lock is released soon would then be stuck behind those whose locks are not.
type LockWaits struct {
	inServer chan struct{}
	timedOut func(error) bool
}

// NewLockWaits returns the LockWaits for a pool of the given size, or zero if that has no limit.
// timedOut reports whether an error is the server's lock timeout.
func NewLockWaits(poolSize int, timedOut func(error) bool) *LockWaits {
	limit := 2
	if poolSize > 0 && poolSize < 8 {
		limit = 1
	}
	return &LockWaits{inServer: make(chan struct{}, limit), timedOut: timedOut}
}

// Run calls update, and repeats it after a lock timeout until wait has passed. update must wait for a lock
// for no longer than the timeout that it is given, and may give up sooner.
func (w *LockWaits) Run(ctx context.Context, wait time.Duration, update func(timeout time.Duration) error) error {
	system := clock.System()
	deadline := system.Now().Add(wait)

	timeout := wait
	for tries := 1; ; tries++ {
		var err error
		if wait <= store.ShortWait {
			err = update(timeout)
		} else {
			err = w.tryLong(timeout, update)
		}
		if err == nil || retrytype.OutcomeOf(err) != retrytype.NotDone || !w.timedOut(err) {
			return err
		}

		left := deadline.Sub(system.Now())
		pause := min(lockPause.Drawn(tries, entropy.System()), left)
		if left <= 0 || system.Sleep(ctx, pause) != nil {
			return err
		}
		timeout = max(left-pause, noWait)
	}
}

// tryLong calls update with timeout if another update may wait in the server, and otherwise with noWait.
func (w *LockWaits) tryLong(timeout time.Duration, update func(time.Duration) error) error {
	select {
	case w.inServer <- struct{}{}:
		defer func() { <-w.inServer }()
		return update(timeout)
	default:
		return update(noWait)
	}
}
