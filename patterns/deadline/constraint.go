package deadline

import (
	"errors"
	"fmt"
	"math"
	"time"
)

// Forever is an unlimited duration. Use it as the retention of idempotency keys that are stored
// permanently.
const Forever time.Duration = math.MaxInt64

// CheckRetention checks that idempotency keys are stored for as long as retries can arrive:
// retention ≥ horizon. The horizon runs from the first send to the last retry, including manual
// retries by the user. Pass [Forever] if keys are stored permanently.
func CheckRetention(retention, horizon time.Duration) error {
	switch {
	case retention < 0 || horizon <= 0:
		return errors.New("deadline: horizon must be positive; retention must not be negative")
	case retention < horizon:
		return fmt.Errorf("deadline: key retention %s < retry horizon %s, so a late retry runs again",
			FormatDuration(retention), FormatDuration(horizon))
	}
	return nil
}

// CheckTimeouts checks that a request cannot start after its client has timed out: deadline + wait
// + offset < clientTimeout.
//
// deadline is how long after its arrival a request may still start. wait is the longest time from
// the client's send until the arrival time is recorded. offset is how far the clock of the proxy
// that records it may be ahead of the server's, or 0 if they share a clock.
func CheckTimeouts(deadline, wait, offset, clientTimeout time.Duration) error {
	switch {
	case deadline <= 0 || wait < 0 || offset < 0 || clientTimeout <= 0:
		return errors.New("deadline: deadline and clientTimeout must be positive; wait and offset must not be negative")
	// This is deadline + wait + offset >= clientTimeout, rearranged because the sum could overflow.
	case deadline >= clientTimeout || offset >= clientTimeout-deadline-wait:
		return fmt.Errorf("deadline: deadline %s + wait %s + clock offset %s ≥ client timeout %s, "+
			"so a request can start after its client has given up",
			FormatDuration(deadline), FormatDuration(wait), FormatDuration(offset), FormatDuration(clientTimeout))
	}
	return nil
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
