// Package httppool creates HTTP transports that drop silent connections.
//
// A request's deadline is not enough. HTTP/2 cancels only the stream, so later requests use the same
// connection until the kernel gives up on it, after about 15 minutes on Linux.
package httppool

import (
	"net"
	"net/http"
	"time"
)

// probe is how long a connection may be quiet before it is tested, and how long the test may take.
const probe = 10 * time.Second

// NewDialer returns a dialer whose idle connections are closed after 20 seconds of silence.
func NewDialer() *net.Dialer {
	return &net.Dialer{
		Timeout:         probe,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: probe, Interval: probe / 5, Count: 5},
	}
}

// NewTransport returns a transport that keeps up to idlePerHost idle connections to each host, and
// closes a connection after 20 seconds of silence.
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
