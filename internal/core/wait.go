package core

import "time"

// WaitError reports that an operation's outcome is not expected before Until, because it waits for
// something such as 3-D Secure. It is exported as retryproof.WaitError.
type WaitError struct {
	For   string
	Until time.Time
}

// Error describes what the operation is waiting for.
func (e *WaitError) Error() string { return "waiting for " + e.For }
