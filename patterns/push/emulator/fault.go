package emulator

import (
	"errors"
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
	// FaultDelay makes the emulator wait for Fault.Delay before it accepts the notification.
	FaultDelay FaultKind = "delay"
)

// maxDelay is the longest Fault.Delay, so that a mistyped value cannot block a send indefinitely.
const maxDelay = 10 * time.Minute

// Fault is a failure injected into upcoming sends. Faults are consumed in the order added, one per
// send, and do not survive a restart.
type Fault struct {
	Kind FaultKind
	// Next is the number of upcoming sends into which the fault is injected. Defaults to 1.
	Next int
	// Delay is how long the emulator waits before it handles an affected send, at most ten minutes.
	// Required for FaultDelay.
	Delay time.Duration
	// To limits the fault to one recipient. Defaults to all recipients.
	To string
}

// Validate reports all invalid fields of f.
func (f Fault) Validate() error {
	var problems []error
	if f.Kind != FaultLoseReply && f.Kind != FaultReject && f.Kind != FaultDelay {
		problems = append(problems, errors.New(`the fault's kind must be "lose_reply", "reject" or "delay"`))
	}
	if f.Next < 0 {
		problems = append(problems, errors.New(`"next" (the number of affected sends) is negative`))
	}
	if f.Delay < 0 || f.Delay > maxDelay {
		problems = append(problems, errors.New("the fault's delay is negative or longer than 10 minutes"))
	}

	if f.Kind == FaultDelay && f.Delay == 0 {
		problems = append(problems, errors.New(`a fault of kind "delay" needs a nonzero delay`))
	}
	if len(f.To) > MaxToBytes {
		problems = append(problems, errors.New(`"to" (the recipient) is too long`))
	}
	if len(problems) == 0 {
		return nil
	}
	return retrytype.Reject(retrytype.CodeInvalid, "the fault to inject is invalid", errors.Join(problems...))
}

// AddFault validates f and queues it for injection into upcoming sends.
func (e *Emulator) AddFault(f Fault) error {
	if err := f.Validate(); err != nil {
		return err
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
	return slices.Clone(e.faults)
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
	if e.faults[i].Next--; e.faults[i].Next == 0 {
		e.faults = slices.Delete(e.faults, i, i+1)
	}
	return f
}
