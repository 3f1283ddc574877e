// Package httppool creates HTTP transports that close connections whose peer has stopped
// responding.
//
// A request's deadline is not enough. HTTP/2 cancels only the stream, so later requests use the
// same connection until the kernel times it out, after about 15 minutes on Linux.
package httppool

import (
	"net"
	"net/http"
	"time"
)

// probe is how long a connection may be idle before a keepalive or ping is sent, and how long to
// wait for the reply. It also limits dialing and the TLS handshake.
const probe = 10 * time.Second

// NewDialer returns a dialer that uses TCP keepalives to close an idle connection after 20 seconds
// without a response from the peer.
func NewDialer() *net.Dialer {
	return &net.Dialer{
		Timeout:         probe,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: probe, Interval: probe / 5, Count: 5},
	}
}

// NewTransport returns a transport that keeps up to idlePerHost idle connections to each host, and
// closes a connection after 20 seconds without a response to its keepalives or pings.
func NewTransport(idlePerHost int) *http.Transport {
	return &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         NewDialer().DialContext,
		TLSHandshakeTimeout: probe, // A handshake outlives the request that started it.
		ForceAttemptHTTP2:   true,
		HTTP2:               &http.HTTP2Config{SendPingTimeout: probe, PingTimeout: probe},
		MaxIdleConns:        max(idlePerHost, 256),
		MaxIdleConnsPerHost: idlePerHost,
		IdleConnTimeout:     90 * time.Second,
	}
}
