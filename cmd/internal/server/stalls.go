package server

import (
	"errors"
	"io"
	"net/http"
	"sync"
	"time"
)

// limitStalls ends a request whose client stops sending or receiving for longer than timeout.
//
// Once a request has arrived in full, the limiter does not evict its connection in favor of a new one
// until the response is complete. A flood of idle connections or unfinished uploads can thus
// displace only other such connections.
func limitStalls(pending *pendingRequests, timeout time.Duration, next http.Handler) http.Handler {
	limiter := pending.limiter

	// An HTTP/2 client can block even the shortest response by accepting no data. Such requests could
	// use up the limit on open requests. So writes tracks the HTTP/2 writes in progress, and aborts
	// some of them once they number more than half of the connection limit.
	writes := newPendingRequests(limiter, 0)
	writes.budget = int64(limiter.maxConns/2) * requestCost

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !limiter.admits(connOf(r)) {
			limiter.warn()
			// Abort without a response, because the client could block a response and so keep the
			// request open.
			panic(http.ErrAbortHandler)
		}

		g := &stallGuard{
			ResponseWriter: w,
			controller:     *http.NewResponseController(w),
			request:        r,
			limiter:        limiter,
			writes:         writes,
			timeout:        timeout,
		}
		defer g.finish()

		if r.ContentLength == 0 {
			// A request without a body has already arrived in full.
			g.afterRead(io.EOF)
		} else {
			g.upload = pending.add(w, r)
			defer g.upload.release()
			g.beforeRead() // also covers the body that net/http discards if next does not read it

			// withPending returns a copy of the request, so only the copy's body is replaced. The
			// original's body must not change, because net/http inspects its type.
			r = withPending(r, g.upload)
			r.Body = guardedBody{ReadCloser: r.Body, guard: g}
		}
		next.ServeHTTP(g, r)
		flushStream(g, r)
	})
}

// stallGuard is a ResponseWriter that renews the connection's deadline before each read of the
// request body and each write of the response. It ignores errors from setting a deadline: they
// occur only on a closed connection, which the next read or write reports.
type stallGuard struct {
	http.ResponseWriter
	controller http.ResponseController
	request    *http.Request
	limiter    *connLimiter
	upload     *pendingRequest  // nil without a body
	writes     *pendingRequests // HTTP/2 responses that wait for their client
	timeout    time.Duration

	// mu guards received and finished, because an http.Transport may read the request body from
	// another goroutine, even after the handler returns.
	mu                 sync.Mutex
	received, finished bool
}

// beforeRead gives the next read of the request body a fresh deadline.
func (g *stallGuard) beforeRead() {
	g.mu.Lock()
	defer g.mu.Unlock()

	// After the body, a read deadline would look like a disconnect and cancel the request.
	if !g.received && !g.finished {
		_ = g.controller.SetReadDeadline(time.Now().Add(g.timeout))
	}
}

// afterRead handles the result of a read of the request body. At io.EOF the request has arrived in
// full: it no longer counts as an unfinished upload, and its connection is protected from eviction.
func (g *stallGuard) afterRead(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()

	switch {
	case g.received || g.finished:
	case errors.Is(err, io.EOF):
		g.received = true
		g.limiter.hold(g.request, 1)
		if g.upload != nil {
			g.upload.release()
		}
	// An HTTP/2 deadline expires even while no read is in progress, so clear it until the next read.
	case g.request.ProtoMajor > 1:
		_ = g.controller.SetReadDeadline(time.Time{})
	}
}

// finish runs when the handler returns. It lets the connection be evicted again, and sets the
// deadline for the rest of the response.
func (g *stallGuard) finish() {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.finished = true
	if g.received {
		g.limiter.hold(g.request, -1)
	}
	g.beforeWrite() // for the output that is still buffered
}

func (g *stallGuard) beforeWrite() { _ = g.controller.SetWriteDeadline(time.Now().Add(g.timeout)) }

// startWrite sets the deadline for one write of the response. On HTTP/2, the write also counts as an
// unfinished request while it lasts, because the client can block it. Call end when the write has
// returned.
func (g *stallGuard) startWrite() (end func()) {
	g.beforeWrite()
	if g.request.ProtoMajor == 1 {
		return func() {}
	}

	write := g.writes.add(g.ResponseWriter, g.request)
	return func() {
		write.release()
		_ = g.controller.SetWriteDeadline(time.Time{}) // on HTTP/2, it also expires between writes
	}
}

// Write implements http.ResponseWriter: it renews the write deadline, then writes p.
func (g *stallGuard) Write(p []byte) (int, error) {
	end := g.startWrite()
	defer end()
	return g.ResponseWriter.Write(p)
}

// FlushError renews the write deadline, then flushes the response. http.ResponseController calls
// it.
func (g *stallGuard) FlushError() error {
	end := g.startWrite()
	defer end()
	return g.controller.Flush()
}

// Unwrap returns the underlying writer, for http.ResponseController.
func (g *stallGuard) Unwrap() http.ResponseWriter { return g.ResponseWriter }

type guardedBody struct {
	io.ReadCloser
	guard *stallGuard
}

// Read implements io.Reader: it renews the read deadline, then reads from the request body.
func (b guardedBody) Read(p []byte) (int, error) {
	b.guard.beforeRead()
	n, err := b.ReadCloser.Read(p)
	b.guard.afterRead(err)
	return n, err
}
