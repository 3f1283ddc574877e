package server

import (
	"bufio"
	"cmp"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/clip"
)

// NewLogger returns the logger of a server, in which no request can cause a long line.
func NewLogger(handler slog.Handler) *slog.Logger { return clip.Logger(slog.New(handler)) }

// logRequests writes one line per request. It omits the query and the idempotency key, which may
// hold personal data, or be all that is needed to get a stored response. tokens may be nil.
func logRequests(log *slog.Logger, tokens *Tokens, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		began, response := time.Now(), &statusWriter{ResponseWriter: w}

		var operator slog.Attr // omitted while it is empty
		if tokens != nil {
			if who, ok := tokens.operator(r); ok {
				operator = slog.String("operator", who.Name)
			}
		}

		defer func() { // an aborted response ends in a panic
			log.LogAttrs(r.Context(), slog.LevelInfo, "request",
				slog.String("method", r.Method),
				slog.String("path", shorten(r.URL.Path)),
				slog.Int("status", response.code()),
				slog.Int64("bytes", response.bytes),
				slog.Duration("duration", time.Since(began)),
				slog.String("remote", r.RemoteAddr),
				operator,
				slog.Bool("has_key", r.Header.Get(idempotency.HeaderKey) != ""),
				slog.Bool("replayed", w.Header().Get(idempotency.HeaderReplayed) != ""),
			)
		}()
		next.ServeHTTP(response, r)
	})
}

func shorten(text string) string { return text[:min(len(text), 256)] }

// statusWriter records the status and size of a response.
type statusWriter struct {
	http.ResponseWriter
	status int
	bytes  int64
}

func (w *statusWriter) code() int { return cmp.Or(w.status, http.StatusOK) }

// WriteHeader implements http.ResponseWriter: it records the first non-1xx status and passes every
// status on.
func (w *statusWriter) WriteHeader(status int) {
	if w.status == 0 && status >= http.StatusOK {
		w.status = status
	}
	w.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter: it writes p and adds the bytes written to the response
// size.
func (w *statusWriter) Write(p []byte) (int, error) {
	n, err := w.ResponseWriter.Write(p)
	w.status = w.code()
	w.bytes += int64(n)
	return n, err
}

// Hijack implements http.Hijacker: it hands over the connection and records the status as 101.
func (w *statusWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(w.ResponseWriter).Hijack()
	if err == nil {
		w.status = http.StatusSwitchingProtocols
	}
	return conn, buffered, err
}

// Unwrap supports http.ResponseController.
func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
