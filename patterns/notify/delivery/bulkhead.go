package delivery

import (
	"sync/atomic"

	"github.com/retryproof/retryproof/retrytype"
)

// maxStalledCalls limits the concurrent calls to a provider whose last call timed out. It is higher
// than the 32 concurrent sends that package notify allows one recipient by default, so one
// recipient cannot use up the limit.
const maxStalledCalls = 48

var errStalled = retrytype.Reject(retrytype.CodeUnavailable,
	"delivery: calls to the provider are timing out; sending to this device will be retried", nil)

// bulkhead limits the concurrent calls to a provider whose last call timed out, so that it cannot
// delay the notifications sent through other providers.
type bulkhead struct {
	calls   atomic.Int64
	stalled atomic.Bool
}

// enter reports whether a call to the provider may start. If so, the caller must call leave
// afterwards.
func (b *bulkhead) enter() bool {
	if b.calls.Add(1) > maxStalledCalls && b.stalled.Load() {
		b.leave()
		return false
	}
	return true
}

func (b *bulkhead) leave() { b.calls.Add(-1) }
