package broker

import (
	"sync"
	"time"
)

const (
	logPeriod   = time.Minute
	maxLogLines = 30 // per period; it matters if messages have variable parts
)

// LogLimit bounds the log of a broker's client or server, which reports every failed attempt during
// an outage. The zero value is ready, and safe for concurrent use.
type LogLimit struct {
	mu     sync.Mutex
	since  time.Time
	logged map[string]bool
}

// Allow reports whether to log a message. In each minute, it allows every distinct message once, up to
// maxLogLines messages in total.
func (l *LogLimit) Allow(message string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	if time.Since(l.since) >= logPeriod {
		l.since = time.Now()
		l.logged = map[string]bool{}
	}
	if l.logged[message] || len(l.logged) >= maxLogLines {
		return false
	}
	l.logged[message] = true
	return true
}
