package emulator

import (
	"slices"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// FaultKind is the type of failure that the emulator injects into a send.
type FaultKind string

const (
	// FaultLoseReply makes the emulator accept the notification but drop its response, so that the
	// sender cannot know the outcome.
	FaultLoseReply FaultKind = "lose_reply"
	// FaultReject makes the emulator reject the notification with a retryable error.
	FaultReject FaultKind = "reject"
	// FaultDelay makes the emulator wait for Fault.DelayMS before it accepts the notification.
	FaultDelay FaultKind = "delay"
)

var (
	errReplyLost = unknown("the push provider's reply was lost", nil)
	errRejected  = &retrytype.Error{
		Outcome:    retrytype.NotDone,
		Code:       retrytype.CodeUnavailable,
		Message:    "the push provider rejected the request",
		RetryAfter: time.Second,
	}
)

// maxDelayMS is the longest Fault.DelayMS, so that a mistyped value cannot block a send indefinitely.
const maxDelayMS = 600_000

// Fault is a failure injected into upcoming sends. Faults are consumed in the order added, one per
// send, and do not survive a restart.
type Fault struct {
	Kind FaultKind `json:"kind"`
	// Next is the number of upcoming sends into which the fault is injected. Defaults to 1.
	Next int `json:"next"`
	// DelayMS is how many milliseconds the emulator waits before it handles an affected send, at most
	// ten minutes. Required for FaultDelay.
	DelayMS int64 `json:"delay_ms,omitempty"`
	// To limits the fault to one recipient. Defaults to all recipients.
	To string `json:"to,omitempty"`
}

// AddFault validates f and queues it for injection into upcoming sends.
func (e *Emulator) AddFault(f Fault) error {
	switch {
	case f.Kind != FaultLoseReply && f.Kind != FaultReject && f.Kind != FaultDelay:
		return invalid(`the fault's kind must be "lose_reply", "reject" or "delay"`)
	case f.DelayMS < 0 || f.DelayMS > maxDelayMS || f.Kind == FaultDelay && f.DelayMS == 0:
		return invalid("the fault's delay_ms must be between 1 and 600000")
	case f.Next < 0 || len(f.To) > maxTo:
		return invalid(`the fault's "next" is negative, or its "to" is too long`)
	}

	f.Next = max(f.Next, 1)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.faults = append(e.faults, f)
	return nil
}

// Faults returns the queued faults that have yet to be injected into a send.
func (e *Emulator) Faults() []Fault {
	e.mu.Lock()
	defer e.mu.Unlock()
	return append([]Fault{}, e.faults...) // never null in JSON
}

// ClearFaults removes all faults queued by AddFault.
func (e *Emulator) ClearFaults() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.faults = nil
}

// takeFault returns the first queued fault that applies to the given recipient, and decrements its
// count of remaining sends. It returns the zero Fault if none matches.
func (e *Emulator) takeFault(to string) Fault {
	e.mu.Lock()
	defer e.mu.Unlock()
	i := slices.IndexFunc(e.faults, func(f Fault) bool { return f.To == "" || f.To == to })
	if i < 0 {
		return Fault{}
	}
	f := e.faults[i]
	e.faults[i].Next--
	if e.faults[i].Next == 0 {
		e.faults = slices.Delete(e.faults, i, i+1)
	}
	return f
}
