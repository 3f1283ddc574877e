package deadline

import (
	"errors"
	"net/http"
	"time"
)

// HeaderFirstSent carries the time at which the client first sent a request. It is the same on
// every retry (OASIS, "Repeatable Requests Version 1.0", §3).
const HeaderFirstSent = "Repeatability-First-Sent"

// headerRepeatable is the response header of the OASIS "Repeatable Requests" standard. A [Gate]
// sets it to "rejected" if a request's first-sent time is malformed or too old.
const headerRepeatable = "Repeatability-Result"

var errFirstSent = errors.New("deadline: Repeatability-First-Sent must be one HTTP date, " +
	"for example Tue, 15 Nov 1994 08:12:31 GMT")

// parseFirstSent parses a Repeatability-First-Sent header, which must be a single IMF-fixdate (RFC
// 9110 §5.6.7). It returns the zero time if lines is empty.
//
// Do not use the result as an arrival time: a deadline measured from the first send would reject
// every retry. It shows whether the idempotency key may have expired; see [GateConfig.Retention].
func parseFirstSent(lines []string) (time.Time, error) {
	if len(lines) == 0 {
		return time.Time{}, nil
	}
	at, err := time.Parse(http.TimeFormat, lines[0])
	if err != nil || len(lines) > 1 || at.Format(http.TimeFormat) != lines[0] {
		return time.Time{}, errFirstSent
	}
	return at.UTC(), nil
}
