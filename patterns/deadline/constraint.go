package deadline

import (
	"fmt"
	"math"
	"time"
)

// Forever is an unlimited duration. Use it as the retention of idempotency keys that are stored
// permanently.
const Forever time.Duration = math.MaxInt64

// ConstraintError reports settings that violate a timing constraint.
type ConstraintError struct {
	// Constraint is the inequality that must hold.
	Constraint string
	// Values shows the configured durations that violate Constraint, such as "1h < 24h".
	Values string
	// Risk describes what can go wrong with these settings.
	Risk string
}

// Error implements the error interface.
func (e *ConstraintError) Error() string {
	return "deadline: " + e.Constraint + " does not hold: " + e.Values + ": " + e.Risk
}

// CheckRetention checks that idempotency keys are stored for as long as retries can arrive:
// retention ≥ horizon. The horizon runs from the first send to the last retry, including manual
// retries by the user. Pass [Forever] if keys are stored permanently. The error is a
// [*ConstraintError].
func CheckRetention(retention, horizon time.Duration) error {
	e := &ConstraintError{Constraint: "key retention ≥ retry horizon"}
	switch {
	case retention < 0 || horizon <= 0:
		e.Values = fmt.Sprintf("%s and %s", FormatDuration(retention), FormatDuration(horizon))
		e.Risk = "the key retention must not be negative and the retry horizon must be positive"
	case retention < horizon:
		e.Values = fmt.Sprintf("%s < %s", FormatDuration(retention), FormatDuration(horizon))
		e.Risk = "a late retry is treated as a new request and runs again"
	default:
		return nil
	}
	return e
}

// CheckTimeouts checks that a request cannot start after its client has timed out: deadline + wait
// + offset < clientTimeout.
//
// deadline is how long after its arrival a request may still start. wait is the longest time from
// the client's send until the arrival time is recorded. offset is how far the clock of the proxy
// that records it may be ahead of the server's, or 0 if they share a clock. The error is a
// [*ConstraintError].
func CheckTimeouts(deadline, wait, offset, clientTimeout time.Duration) error {
	e := &ConstraintError{
		Constraint: "server deadline + wait before arrival + clock offset < client timeout",
	}

	total := sum(deadline, wait, offset)
	switch {
	case deadline <= 0 || wait < 0 || offset < 0 || clientTimeout <= 0:
		e.Values = fmt.Sprintf("%s, %s, %s and %s",
			FormatDuration(deadline), FormatDuration(wait),
			FormatDuration(offset), FormatDuration(clientTimeout))
		e.Risk = "deadline and clientTimeout must be positive; wait and offset must not be negative"
	case total >= clientTimeout:
		e.Values = fmt.Sprintf("%s + %s + %s = %s ≥ %s",
			FormatDuration(deadline), FormatDuration(wait), FormatDuration(offset),
			FormatDuration(total), FormatDuration(clientTimeout))
		e.Risk = "a request can start after its client has timed out and retried with a new key"
	default:
		return nil
	}
	return e
}

// sum adds durations, saturating at Forever.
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

// FormatDuration formats d compactly: 5s, 24h, 30d, forever.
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
