package delivery

import (
	"sync/atomic"

	"github.com/retryproof/retryproof"
)

// maxStalledCalls limits the concurrent calls to a provider whose last call timed out. It exceeds
// one recipient's default share in package notify, so one recipient cannot use it up.
const maxStalledCalls = 48

var errStalled = retryproof.Reject(retryproof.CodeUnavailable,
	"delivery: calls to the provider are timing out; the device will be retried", nil)

// bulkhead keeps an unresponsive provider from occupying all of the notifier's concurrency.
type bulkhead struct {
	calls   atomic.Int64
	stalled atomic.Bool
}

// enter reports whether a call may start. If so, the caller must call leave.
func (b *bulkhead) enter() bool {
	if b.calls.Add(1) > maxStalledCalls && b.stalled.Load() {
		b.leave()
		return false
	}
	return true
}

func (b *bulkhead) leave() { b.calls.Add(-1) }
