package deadline

import (
	"fmt"
	"math"
	"time"
)

// Forever is the memory of a guard that is kept as long as the effect's own row.
const Forever time.Duration = math.MaxInt64

// ConstraintError says which formula fails, and by which numbers.
type ConstraintError struct {
	// Constraint is the formula in words.
	Constraint string
	// Values are the same words as numbers, with the relation that holds instead.
	Values string
	// Risk is what can happen.
	Risk string
}

// Error returns all three.
func (e *ConstraintError) Error() string {
	return "deadline: " + e.Constraint + " fails: " + e.Values + ": " + e.Risk
}

// CheckRetention checks that a guard remembers a key at least as long as a retry may still
// come: memory ≥ horizon. The horizon is counted from the first send to the last
// retry, a person's own tap included. The memory of a durable row is Forever. The
// error is a *ConstraintError.
func CheckRetention(memory, horizon time.Duration) error {
	e := &ConstraintError{Constraint: "formula 1, how long the guard remembers a key ≥ retry horizon"}
	switch {
	case memory < 0 || horizon <= 0:
		e.Values, e.Risk = fmt.Sprintf("%s and %s", FormatDuration(memory), FormatDuration(horizon)), "the memory must not be negative and the horizon must be positive"
	case memory < horizon:
		e.Values, e.Risk = fmt.Sprintf("%s < %s", FormatDuration(memory), FormatDuration(horizon)), "a later retry looks new and runs again"
	default:
		return nil
	}
	return e
}

// CheckTimeouts checks that a request has begun, or never will, when its client gives up:
// deadline + wait + offset < clientTimeout. The wait is the longest time between the
// client's send and the arrival stamp; the offset is how far the stamping clock may be
// ahead of the one that reads the stamp, 0 when they are one. The error is a
// *ConstraintError.
func CheckTimeouts(deadline, wait, offset, clientTimeout time.Duration) error {
	e := &ConstraintError{Constraint: "formula 2, server deadline + longest wait before the arrival stamp + clock offset < client timeout"}
	total := sum(deadline, wait, offset)
	switch {
	case deadline <= 0 || wait < 0 || offset < 0 || clientTimeout <= 0:
		e.Values = fmt.Sprintf("%s, %s, %s and %s", FormatDuration(deadline), FormatDuration(wait), FormatDuration(offset), FormatDuration(clientTimeout))
		e.Risk = "the deadline and the timeout must be positive, the others must not be negative"
	case total >= clientTimeout:
		e.Values = fmt.Sprintf("%s + %s + %s = %s ≥ %s", FormatDuration(deadline), FormatDuration(wait), FormatDuration(offset), FormatDuration(total), FormatDuration(clientTimeout))
		e.Risk = "a request can still begin after its client has given up and started again with a new key"
	default:
		return nil
	}
	return e
}

// sum adds and stays at Forever instead of overflowing.
func sum(parts ...time.Duration) time.Duration {
	var total time.Duration
	for _, d := range parts {
		if d > 0 && total > Forever-d {
			return Forever
		}
		total += d
	}
	return total
}

// FormatDuration prints a duration as people write it: 5s, 24h, 30d, forever.
func FormatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d == Forever:
		return "forever"
	case d != 0 && d%day == 0 && (d > 2*day || d < -2*day):
		return fmt.Sprintf("%dd", d/day)
	case d != 0 && d%time.Hour == 0:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d != 0 && d%time.Minute == 0:
		return fmt.Sprintf("%dm", d/time.Minute)
	}
	return d.String()
}
