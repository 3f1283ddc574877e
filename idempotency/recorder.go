package idempotency

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/idempotency/internal/httpx"
)

// recorder is the http.ResponseWriter for one run of a handler. It buffers the response until the
// outcome is stored.
//
// A recorder that may stream starts sending early if the handler flushes or the body exceeds the
// limit. Writes succeed even after the client disconnects, because its retry needs the whole response.
type recorder struct {
	w         http.ResponseWriter
	limit     int // the largest body that is stored
	mayStream bool

	defaultStatus func() int // for a handler that writes nothing

	outer    http.Header // the headers that outer middleware had set
	header   http.Header // the headers that the handler sees
	snapshot http.Header // header at the time of WriteHeader
	applied  http.Header // the headers last copied to w

	status   int   // zero until WriteHeader
	declared int64 // the handler's Content-Length, or -1
	written  int64
	body     []byte

	dropped   bool // the body was sent to the client without being buffered
	sent      bool // the status was sent to the client
	clientErr error
	returned  chan bool // see CloseNotify
}

func newRecorder(w http.ResponseWriter, limit int) *recorder {
	r := &recorder{w: w, limit: limit, header: http.Header{}, declared: -1}
	r.defaultStatus = func() int { return http.StatusOK } // as in net/http
	if len(w.Header()) > 0 {
		r.outer = w.Header().Clone()
		r.header = w.Header().Clone()
		r.applied = r.outer
	}
	return r
}

// Header implements http.ResponseWriter.
func (r *recorder) Header() http.Header { return r.header }

// WriteHeader implements http.ResponseWriter. Informational (1xx) responses are never stored, and
// are forwarded only if the recorder may stream.
func (r *recorder) WriteHeader(status int) {
	if status < 100 || status > 999 {
		panic(fmt.Sprintf("idempotency: invalid WriteHeader code %d", status)) // as net/http does
	}
	if r.status != 0 {
		return
	}

	if status < 200 && status != http.StatusSwitchingProtocols {
		if r.mayStream {
			r.apply(r.header.Clone())
			r.w.WriteHeader(status)
		}
		return
	}

	r.status, r.snapshot = status, r.header.Clone()
	if text := r.snapshot.Get("Content-Length"); text != "" {
		if n, err := strconv.ParseInt(text, 10, 64); err == nil && n >= 0 {
			r.declared = n
		} else {
			r.snapshot.Del("Content-Length") // as net/http does
		}
	}
}

// Write implements http.ResponseWriter.
func (r *recorder) Write(p []byte) (int, error) {
	r.WriteHeader(http.StatusOK)
	if !bodyAllowed(r.status) {
		return 0, http.ErrBodyNotAllowed
	}
	if r.declared >= 0 && int64(len(p)) > r.declared-r.written {
		return 0, http.ErrContentLength
	}
	r.written += int64(len(p))

	if r.mayStream && r.written > int64(r.limit) {
		r.sniff(p)
		r.send()
		r.body, r.dropped = nil, true
	} else {
		r.body = append(r.body, p...)
	}

	if r.sent && r.clientErr == nil {
		_, r.clientErr = r.w.Write(p)
	}
	return len(p), nil
}

// record runs a handler.
func (r *recorder) record(handle func(http.ResponseWriter)) {
	defer func() {
		if r.returned != nil {
			close(r.returned)
		}
	}()

	handle(r)
	if r.status == 0 && !r.adoptBypassed() {
		r.WriteHeader(r.defaultStatus())
	}
	r.sniff(nil)
}

// send writes the status, headers and buffered body to the client, once.
func (r *recorder) send() {
	if r.sent {
		return
	}
	r.sent = true

	r.apply(r.snapshot)
	r.w.WriteHeader(r.status)
	if len(r.body) > 0 {
		_, r.clientErr = r.w.Write(r.body)
	}
}

// deliver sends the rest of the response, including its trailers.
func (r *recorder) deliver() {
	r.send()

	declared := httpx.SplitList(r.snapshot["Trailer"]...)
	for name, values := range r.header { // order: headers are independent
		if strings.HasPrefix(name, http.TrailerPrefix) || httpx.ContainsFold(declared, name) {
			r.w.Header()[name] = values
		}
	}
}

// deliverUnstored is deliver for a response that was not stored. It removes the headers with which a
// nested route or an upstream service may have marked the response as final.
func (r *recorder) deliverUnstored() {
	r.snapshot.Del(HeaderExpires)
	r.snapshot.Del(HeaderReplayed)
	r.deliver()
}

// setExpires marks the response as stored, in a trailer if the header was already sent.
func (r *recorder) setExpires(at time.Time) {
	if r.sent {
		r.header.Set(http.TrailerPrefix+HeaderExpires, httpDate(at))
	} else {
		r.snapshot.Set(HeaderExpires, httpDate(at))
	}
}

func httpDate(t time.Time) string { return t.UTC().Format(http.TimeFormat) }

// discard undoes the header changes of informational responses before a different response is sent.
func (r *recorder) discard() { r.apply(r.outer) }

// apply copies h to the underlying writer and deletes the headers that the handler removed. Headers
// that outer middleware has added in the meantime are left alone.
func (r *recorder) apply(h http.Header) {
	out := r.w.Header()
	for name := range r.applied { // order: headers are independent
		if _, kept := h[name]; !kept {
			delete(out, name)
		}
	}

	maps.Copy(out, h)
	r.applied = h
}

// sniff sets the Content-Type that net/http would detect, so that it is stored with the response.
// more is output that is not in the buffer.
func (r *recorder) sniff(more []byte) {
	if r.sent || len(r.body)+len(more) == 0 {
		return
	}

	_, set := r.snapshot["Content-Type"]
	if set || r.snapshot.Get("Content-Encoding") != "" || r.snapshot.Get("Transfer-Encoding") != "" {
		return
	}

	const sniffBytes = 512
	head := r.body
	if len(head) < sniffBytes && len(more) > 0 {
		head = slices.Concat(head, more[:min(len(more), sniffBytes)])
	}
	r.snapshot.Set("Content-Type", http.DetectContentType(head))
}

// response returns the handler's response with only the headers that it changed. A name without
// values is a header that it removed or suppressed.
func (r *recorder) response() storedResponse {
	changed := r.snapshot
	if r.outer != nil {
		changed = maps.Clone(changed)
		for name, before := range r.outer { // order: headers are independent
			if now, kept := changed[name]; !kept {
				changed[name] = nil
			} else if slices.Equal(now, before) {
				delete(changed, name)
			}
		}
	}

	// A body shorter than its Content-Length must not be replayed as if it were complete.
	truncated := bodyAllowed(r.status) && r.written < r.declared

	return storedResponse{
		Response:    Response{Status: r.status, Header: changed, Body: r.body},
		bodyDropped: r.dropped || truncated,
	}
}
