package deadline

import (
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// Headers in which proxies record when they received a request.
const (
	// HeaderTraceID is set by AWS Application Load Balancers and embeds the time at which they
	// received the request, rounded down to a second.
	HeaderTraceID = "X-Amzn-Trace-Id"
	// HeaderRequestStart holds the time at which a proxy such as nginx, HAProxy or Envoy received
	// the request. [ParseRequestStart] parses it.
	HeaderRequestStart = "X-Request-Start"
)

var (
	errTraceID      = errors.New("deadline: invalid trace ID: want Self or Root=1-<8 hex digits>-<hex ID>")
	errRequestStart = errors.New("deadline: invalid X-Request-Start value: want an RFC 3339 time, or " +
		"Unix seconds, milliseconds or microseconds with an optional t= prefix")
)

// The range of valid proxy timestamps, in Unix seconds. A value outside it is treated as malformed,
// because it indicates a wrong unit.
const (
	firstSecond = 1_000_000_000  // earliest valid proxy timestamp, in Unix seconds (2001-09-09)
	endSecond   = 10_000_000_000 // proxy timestamps must be before this Unix time (2286-11-20)
)

// parseTraceID returns the time in an X-Amzn-Trace-Id value set by an AWS Application Load
// Balancer, for example:
//
//	Self=1-67891233-12456789abcdef0123456780;Root=1-67891200-abcdef012345678912345678
//
// The eight hex digits are Unix seconds, so the result may be up to 1 s early. The load balancer
// sets Self if the request already has a Root, and sets Root otherwise. If Self is present, even
// malformed, Root came from the client and is ignored. If a field occurs twice, the earlier time
// is used. Other fields are skipped, and the ID only has to be hexadecimal. Fields are separated
// by semicolons, never by commas.
//
// Source: Elastic Load Balancing, "Request tracing for your Application Load
// Balancer".
func parseTraceID(value string) (time.Time, error) {
	var earliest time.Time
	trusted := "Root" // the field that the load balancer has set
	for field := range strings.SplitSeq(value, ";") {
		name, id, _ := strings.Cut(strings.Trim(field, " \t"), "=")
		if name == "Self" && trusted == "Root" {
			trusted, earliest = name, time.Time{}
		}
		if at, ok := traceTime(id); ok && name == trusted && (earliest.IsZero() || at.Before(earliest)) {
			earliest = at
		}
	}

	if earliest.IsZero() {
		return time.Time{}, errTraceID
	}
	return earliest, nil
}

// traceTime returns the time in an AWS trace ID such as 1-67891233-abcdef, whose middle part is
// Unix seconds in hexadecimal. It returns false if the ID is malformed.
func traceTime(id string) (time.Time, bool) {
	version, rest, _ := strings.Cut(id, "-")
	stamp, unique, _ := strings.Cut(rest, "-")
	if version != "1" || len(stamp) != 8 || unique == "" ||
		strings.Trim(stamp+unique, "0123456789abcdefABCDEF") != "" {
		return time.Time{}, false
	}
	seconds, err := strconv.ParseInt(stamp, 16, 64)
	if err != nil || seconds < firstSecond {
		return time.Time{}, false
	}
	return time.Unix(seconds, 0).UTC(), true
}

// ParseRequestStart returns the time in an X-Request-Start or X-Queue-Start value. The "t=" prefix
// is optional. The number of integer digits selects the unit: 10 for seconds, 13 for milliseconds
// and 16 for microseconds.
//
//	t=1512379167.574         nginx ("t=${msec}")
//	1512379167574            Heroku
//	t=1512379167574          HAProxy ("t=%Ts%ms")
//	t=1512379167574321       Apache ("%t" of mod_headers), Render
//	2017-12-04T09:19:27.574Z Envoy (%START_TIME%, default format)
//
// The result is truncated to microseconds, never rounded up.
//
// Sources: New Relic, "Request queue server configuration examples" and "Configuring
// request queue reporting" (forms and units by magnitude); Apache mod_headers; Heroku,
// "HTTP routing"; Envoy, "Access logging".
func ParseRequestStart(value string) (time.Time, error) {
	value = strings.Trim(value, " \t")
	if strings.Contains(value, "T") {
		at, err := time.Parse(time.RFC3339Nano, value)
		if err != nil || at.Unix() < firstSecond || at.Unix() >= endSecond {
			return time.Time{}, errRequestStart
		}
		return at.UTC().Truncate(clock.Precision), nil
	}

	whole, fraction, point := strings.Cut(strings.TrimPrefix(value, "t="), ".")
	if !digits(whole) || whole[0] == '0' || point && !digits(fraction) {
		return time.Time{}, errRequestStart
	}

	// A Unix time in microseconds has 16 digits. One in milliseconds lacks 3 of them, and one in
	// seconds lacks 6. The missing digits are taken from the fraction, padded with zeros.
	missing := 16 - len(whole)
	if missing != 0 && missing != 3 && missing != 6 {
		return time.Time{}, errRequestStart
	}

	micros, err := strconv.ParseInt(whole+(fraction + "000000")[:missing], 10, 64)
	if err != nil {
		return time.Time{}, errRequestStart
	}
	return time.UnixMicro(micros).UTC(), nil
}

// digits reports whether s consists of one or more decimal digits.
func digits(s string) bool { return s != "" && strings.Trim(s, "0123456789") == "" }
