package failing

import (
	"log/slog"
	"sync"
	"time"
)

const (
	logBurst    = 5
	logInterval = time.Minute
)

var discard = slog.New(slog.DiscardHandler)

// Log limits one kind of log line to a burst of five, and then to one a minute. The zero value is ready
// to use.
type Log struct {
	mu       sync.Mutex
	refillAt time.Time // when a whole burst is allowed again
	omitted  int
}

// Limit returns the logger for one line. Beyond the limit, that logger discards the line. The next line
// that is written has the number of those that were omitted.
func (l *Log) Limit(logger *slog.Logger, now time.Time) *slog.Logger {
	l.mu.Lock()
	defer l.mu.Unlock()

	// Each line moves refillAt one logInterval further away, up to a whole burst ahead of now.
	used := max(0, l.refillAt.Sub(now)) + logInterval
	if used > logBurst*logInterval {
		l.omitted++
		return discard
	}
	l.refillAt = now.Add(used)

	if l.omitted > 0 {
		logger = logger.With("omitted", l.omitted)
		l.omitted = 0
	}
	return logger
}

// Flush returns the logger for a line that only counts the omitted ones, since no further line may
// come to carry their number. That logger discards the line if none was omitted.
func (l *Log) Flush(logger *slog.Logger) *slog.Logger {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.omitted == 0 {
		return discard
	}
	logger = logger.With("omitted", l.omitted)
	l.omitted = 0
	return logger
}
