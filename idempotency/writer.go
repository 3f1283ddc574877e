package idempotency

// What the recorder offers beside http.ResponseWriter: all that net/http's own writers do,
// by type assertion and through http.ResponseController, since frameworks ask for it either
// way, and some panic when it is not there.

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"time"
)

// reach finds what a writer offers, or one that it wraps.
func reach[T any](w http.ResponseWriter) (T, bool) {
	for {
		if offered, ok := w.(T); ok {
			return offered, true
		}
		outer, ok := w.(interface{ Unwrap() http.ResponseWriter })
		if !ok {
			var none T
			return none, false
		}
		w = outer.Unwrap()
	}
}

// Unwrap lets http.ResponseController reach what is offered here by no method.
func (r *recorder) Unwrap() http.ResponseWriter { return r.w }

// WriteString implements io.StringWriter.
func (r *recorder) WriteString(s string) (int, error) { return r.Write([]byte(s)) }

// ReadFrom implements io.ReaderFrom.
func (r *recorder) ReadFrom(src io.Reader) (int64, error) {
	return io.Copy(struct{ io.Writer }{r}, src)
}

// Flush implements http.Flusher.
func (r *recorder) Flush() { _ = r.FlushError() }

// FlushError is what http.ResponseController calls: from now on the answer is
// streamed. It is http.ErrNotSupported, and the answer is held as before, when an
// outer handler's writer cannot flush.
func (r *recorder) FlushError() error {
	_, flushes := reach[http.Flusher](r.w)
	if _, says := reach[interface{ FlushError() error }](r.w); !flushes && !says {
		return fmt.Errorf("idempotency: the writer of an outer handler cannot flush: %w", http.ErrNotSupported)
	}
	r.WriteHeader(http.StatusOK)
	r.sniff(nil)
	r.send()
	if r.clientErr != nil {
		return nil //nolint:nilerr // the client is gone; the handler goes on
	}
	err := http.NewResponseController(r.w).Flush()
	if errors.Is(err, http.ErrNotSupported) { // further out: the client is still there
		return err
	}
	r.clientErr = err
	return nil
}

// Hijack refuses: an answer that does not pass through here cannot be recorded.
func (r *recorder) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return nil, nil, fmt.Errorf("idempotency: a request with an Idempotency-Key cannot take over the connection, its answer could not be recorded; serve this route outside the middleware: %w", http.ErrNotSupported)
}

// returned is closed when the handler has returned; nil when nobody asks.
type returned chan bool

// CloseNotify implements the deprecated http.CloseNotifier, which gin asks for before it
// streams. A client that goes away does not stop the effect that it has started, and its
// repeat wants the whole answer: so this tells no more than that the handler has returned.
func (r *recorder) CloseNotify() <-chan bool {
	if r.returned == nil {
		r.returned = make(returned)
	}
	return r.returned
}

// leave ends what waits for CloseNotify.
func (r *recorder) leave() {
	if r.returned != nil {
		close(r.returned)
	}
}

// Push implements http.Pusher. What is pushed is a request of its own.
func (r *recorder) Push(target string, o *http.PushOptions) error {
	if outer, ok := reach[http.Pusher](r.w); ok {
		return outer.Push(target, o)
	}
	return http.ErrNotSupported
}

// SetReadDeadline is http.ResponseController's.
func (r *recorder) SetReadDeadline(t time.Time) error {
	return http.NewResponseController(r.w).SetReadDeadline(t)
}

// SetWriteDeadline is http.ResponseController's.
func (r *recorder) SetWriteDeadline(t time.Time) error {
	return http.NewResponseController(r.w).SetWriteDeadline(t)
}

// EnableFullDuplex is http.ResponseController's.
func (r *recorder) EnableFullDuplex() error {
	return http.NewResponseController(r.w).EnableFullDuplex()
}

// passedBy reports a handler that has answered with an outer framework's writer instead of
// this one, where that writer tells (gin's and negroni's do). Its status and headers count;
// the body, if it has left, is gone, and repeats are told so.
func (r *recorder) passedBy() bool {
	outer, tells := r.w.(interface {
		Status() int
		Written() bool
	})
	if !tells || outer.Status() < http.StatusOK || outer.Status() == http.StatusOK && !outer.Written() {
		return false
	}
	maps.Copy(r.header, r.w.Header())
	r.WriteHeader(outer.Status())
	r.sent = outer.Written()
	r.dropped = r.sent && bodyAllowed(r.status)
	return true
}
