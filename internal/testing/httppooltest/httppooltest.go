// Package httppooltest verifies that an HTTP transport reuses its connections, and replaces one that
// stops responding.
package httppooltest

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// Run opens an HTTP/2 connection with a copy of transport and then drops everything written to it.
// The test fails unless a request succeeds within 30 seconds. Run uses a fake clock and an
// in-memory network.
func Run(t *testing.T, transport *http.Transport) {
	t.Helper()
	if transport.TLSHandshakeTimeout == 0 {
		t.Error("the TLS handshake has no timeout")
	}

	synctest.Test(t, func(t *testing.T) {
		network := &network{accepted: make(chan net.Conn), closed: make(chan struct{})}
		protocols := &http.Protocols{}
		protocols.SetUnencryptedHTTP2(true)

		server := &httptest.Server{
			Listener: network,
			Config:   &http.Server{Handler: http.NotFoundHandler(), Protocols: protocols, ReadHeaderTimeout: time.Minute},
		}
		server.Start()
		defer server.Close()
		defer network.disconnect()

		client := transport.Clone()
		client.Proxy, client.DialContext, client.Protocols = nil, network.dial, protocols
		client.TLSNextProto = nil // it would share the connection pool of the original transport
		if err := get(t.Context(), client); err != nil {
			t.Fatal(err)
		}

		synctest.Wait()
		network.conns[0].silent.Store(true)

		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		for get(ctx, client) != nil {
			if ctx.Err() != nil {
				t.Fatal("requests still fail 30 seconds after their connection stopped responding; the transport must replace it")
			}
		}
	})
}

// Reuses sends two bursts of concurrent HTTP/1.1 requests to one host, with a copy of transport. The
// test fails unless the second burst reuses the connections of the first. transport must be an
// *http.Transport or embed one.
func Reuses(t *testing.T, transport http.RoundTripper, burst int) {
	t.Helper()
	pool, ok := transport.(interface{ Clone() *http.Transport })
	if !ok {
		t.Fatalf("cannot copy a transport of type %T", transport)
	}

	synctest.Test(t, func(t *testing.T) {
		network := &network{accepted: make(chan net.Conn), closed: make(chan struct{})}
		slow := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(time.Second) })
		server := &httptest.Server{Listener: network, Config: &http.Server{Handler: slow, ReadHeaderTimeout: time.Minute}}
		server.Start()
		defer server.Close()
		defer network.disconnect()

		client := pool.Clone()
		client.Proxy, client.DialContext = nil, network.dial
		for range 2 {
			var requests sync.WaitGroup
			for range burst {
				requests.Go(func() {
					if err := get(t.Context(), client); err != nil {
						t.Error(err)
					}
				})
				synctest.Wait() // the network takes one dial at a time
			}
			requests.Wait()
			synctest.Wait()
		}

		if len(network.conns) != burst {
			t.Errorf("two bursts of %d requests opened %d connections, want %d", burst, len(network.conns), burst)
		}
	})
}

func get(ctx context.Context, transport http.RoundTripper) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://example.com", nil)
	if err != nil {
		return err
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}

// network is an in-memory net.Listener that a single client dials. It does not support concurrent
// dials.
type network struct {
	accepted  chan net.Conn
	closed    chan struct{}
	closeOnce sync.Once
	conns     []*conn
}

func (n *network) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	c := &conn{Conn: client}
	n.conns = append(n.conns, c)
	n.accepted <- server
	return c, nil
}

func (n *network) disconnect() {
	for _, c := range n.conns {
		_ = c.Close()
	}
	synctest.Wait()
}

func (n *network) Accept() (net.Conn, error) {
	select {
	case c := <-n.accepted:
		return c, nil
	case <-n.closed:
		return nil, net.ErrClosed
	}
}

func (n *network) Close() error {
	n.closeOnce.Do(func() { close(n.closed) })
	return nil
}

func (*network) Addr() net.Addr { return &net.TCPAddr{} }

// conn is a connection that discards all writes while silent is set, to simulate a lost network
// path.
type conn struct {
	net.Conn
	silent atomic.Bool
}

func (c *conn) Write(p []byte) (int, error) {
	if c.silent.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}
