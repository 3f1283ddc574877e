// Package timelimit compares the current time with stored deadlines and leases, so that all code agrees
// on which side of a limit an instant falls.
package timelimit

import (
	"time"

	"github.com/retryproof/retryproof/clock"
)

// TooLate reports whether the deadline limit has been reached: that is, whether now, truncated to
// [clock.Precision], is at or after it.
func TooLate(limit, now time.Time) bool { return !now.Truncate(clock.Precision).Before(limit) }

// Expired reports whether now, truncated to [clock.Precision], is strictly after expiresAt.
func Expired(expiresAt, now time.Time) bool { return expiresAt.Before(now.Truncate(clock.Precision)) }

// Stale reports whether a lease that ends at until may be taken over: that is, whether now is
// strictly after until + margin.
func Stale(until, now time.Time, margin time.Duration) bool {
	return Expired(until.Add(margin), now)
}
