package core

import "time"

// WaitError is documented as retryproof.WaitError.
type WaitError struct {
	For   string
	Until time.Time
}

// Error describes what the operation is waiting for.
func (e *WaitError) Error() string { return "waiting for " + e.For }
