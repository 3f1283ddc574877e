package httpx

import (
	"net/http"
	"strconv"
	"strings"
	"time"
)

// maxDelta caps a number of seconds in a header at about 68 years, which fits a time.Duration.
const maxDelta = 1<<31 - 1

// PreferWait parses the "wait" preference from the values of a Prefer header (RFC 7240 §4.3). As
// the RFC requires, only the first occurrence is used and a malformed value is ignored.
func PreferWait(values []string) (time.Duration, bool) {
	for _, v := range values {
		for _, pref := range splitQuoted(v, ',') {
			// Parameters after ';' do not affect "wait".
			name, val, _ := strings.Cut(splitQuoted(pref, ';')[0], "=")
			if strings.EqualFold(trimOWS(name), "wait") {
				return deltaSeconds(strings.Trim(trimOWS(val), `"`))
			}
		}
	}
	return 0, false
}

// AddPreferWait adds a "wait" preference, in whole seconds, unless h already has one.
func AddPreferWait(h http.Header, wait time.Duration) {
	if _, set := PreferWait(h.Values("Prefer")); !set && wait >= time.Second {
		h.Add("Prefer", "wait="+strconv.Itoa(int(wait/time.Second)))
	}
}

// ParseRetryAfter parses a Retry-After value (RFC 9110 §10.2.3), either seconds or a date. A date
// before now yields 0. It reports false for an empty or malformed value.
func ParseRetryAfter(value string, now time.Time) (time.Duration, bool) {
	value = trimOWS(value)
	if d, ok := deltaSeconds(value); ok {
		return d, true
	}
	at, err := http.ParseTime(value)
	if err != nil {
		return 0, false
	}
	return max(at.Sub(now), 0), true
}

func deltaSeconds(s string) (time.Duration, bool) {
	onlyDigits := s != "" && strings.Trim(s, "0123456789") == ""
	if !onlyDigits || len(s) > 20 {
		return 0, false
	}
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil || n > maxDelta {
		n = maxDelta
	}
	return time.Duration(n) * time.Second, true
}

// splitQuoted splits at sep outside quoted strings. It returns at least one part.
func splitQuoted(s string, sep byte) []string {
	var parts []string
	quoted, from := false, 0
	for i := 0; i < len(s); i++ {
		switch {
		case quoted && s[i] == '\\':
			i++
		case s[i] == '"':
			quoted = !quoted
		case !quoted && s[i] == sep:
			parts = append(parts, s[from:i])
			from = i + 1
		}
	}
	return append(parts, s[from:])
}
