package brokertest

import (
	"log/slog"
	"strings"
	"sync"
)

// Warnings records a driver's warnings and errors as text. It is safe for concurrent use.
type Warnings struct {
	mu   sync.Mutex
	text strings.Builder
}

// Logger returns a logger that writes to w.
func (w *Warnings) Logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

// Write appends a log record.
func (w *Warnings) Write(record []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.text.Write(record)
}

// String returns all records.
func (w *Warnings) String() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.text.String()
}

// Has reports whether a record contains text.
func (w *Warnings) Has(text string) bool { return strings.Contains(w.String(), text) }
