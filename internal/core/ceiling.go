package core

import "time"

// People write the largest value of a type to mean "no limit", and the first sum with it overflows. So a
// setting that only limits something is lowered to one of these where its default is applied. No program can tell
// the difference, and the code that uses it may add it up or multiply it by a small number.
const (
	// MaxWait is for timeouts, leases, lags and intervals. It is not for a retention, which can be longer.
	MaxWait = 10 * 365 * 24 * time.Hour

	// MaxCount is for numbers of goroutines and of items in memory.
	MaxCount = 1 << 24

	// MaxBytes is for the size of a body.
	MaxBytes = 1 << 40
)
