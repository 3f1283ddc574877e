package client

// A call is not over while its request is in our socket. During a network outage, the kernel keeps
// retransmitting the request for minutes after the call has timed out, even if the connection is closed
// or the process has died. It can therefore deliver a request whose search has already settled.

import (
	"context"
	"errors"
	"net"
	"net/http/httptrace"

	"github.com/retryproof/retryproof/internal/engine"
)

// limitSockets returns a context whose HTTP connections are dropped, with their unsent requests, once
// data has been unacknowledged for [engine.SendTimeout].
//
// The limit stays on a pooled connection, where it would also abort an unrelated upload that stalls. So
// only an operation with a SearchLag gets it, because its empty searches count as proof.
func (r *Runner) limitSockets(ctx context.Context) context.Context {
	if r.op.SearchLag == 0 {
		return ctx
	}
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: r.limitSocket})
}

// limitSocket runs before each request is written, over HTTP/1.1 and HTTP/2.
func (r *Runner) limitSocket(got httptrace.GotConnInfo) {
	if got.Conn == nil {
		return
	}
	if _, isTCP := got.Conn.LocalAddr().(*net.TCPAddr); !isTCP {
		return
	}

	err := setSendTimeout(got.Conn, engine.SendTimeout)
	if err == nil || errors.Is(err, net.ErrClosed) {
		return
	}
	if !r.warnedOfSocket.Swap(true) {
		r.client.config.Logger.Warn("cannot limit how long a timed-out request stays in its socket; "+
			"Operation.SearchLag must include the longest network outage", "operation", r.label, "error", err)
	}
}
