package brokertest

import (
	"context"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
)

// Network is a set of TCP proxies between one client and its brokers, for fault injection.
type Network struct {
	t testing.TB

	mu        sync.Mutex
	proxies   map[string]string // maps each broker's address to the address of its TCP proxy
	pipes     []*pipe
	listeners []net.Listener
	down      bool
}

type pipe struct {
	client, server              net.Conn
	dropRequests, dropResponses atomic.Bool
}

// NewNetwork returns a network that is shut down when the test ends.
func NewNetwork(t testing.TB) *Network {
	n := &Network{t: t, proxies: map[string]string{}}
	t.Cleanup(n.close)
	return n
}

// URL returns the broker URL raw with its host replaced by the address of a proxy to that broker.
func (n *Network) URL(raw string) string {
	u, err := url.Parse(raw)
	if err == nil {
		u.Host, err = n.proxy(u.Host)
	}
	if err != nil {
		n.t.Fatal(err)
	}
	return u.String()
}

// DialContext connects to the broker at address through one of n's fault-injecting TCP proxies.
func (n *Network) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	proxy, err := n.proxy(address)
	if err != nil {
		return nil, err
	}
	return new(net.Dialer).DialContext(ctx, network, proxy)
}

// proxy returns the local address of the TCP proxy for the broker at address, and starts that proxy
// on first use.
func (n *Network) proxy(address string) (string, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if proxy, ok := n.proxies[address]; ok {
		return proxy, nil
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	n.listeners = append(n.listeners, listener)
	n.proxies[address] = listener.Addr().String()

	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			n.connect(client, address)
		}
	}()
	return n.proxies[address], nil
}

// connect forwards traffic between client and the broker at address. If the network is down or the
// broker is unreachable, it closes client instead.
func (n *Network) connect(client net.Conn, address string) {
	n.mu.Lock()
	defer n.mu.Unlock()

	p, err := &pipe{client: client}, net.ErrClosed
	if !n.down {
		p.server, err = net.Dial("tcp", address)
	}
	if err != nil {
		_ = client.Close()
		return
	}
	n.pipes = append(n.pipes, p)
	go forward(p.server, p.client, &p.dropRequests)
	go forward(p.client, p.server, &p.dropResponses)
}

// forward copies bytes from one connection to the other until drop is set. It then stops reading
// without closing them, so the sender's buffers fill up.
func forward(to, from net.Conn, drop *atomic.Bool) {
	buffer := make([]byte, 32<<10)
	for {
		n, err := from.Read(buffer)
		if drop.Load() {
			return
		}
		if _, writeErr := to.Write(buffer[:n]); err != nil || writeErr != nil {
			_ = to.Close()
			return
		}
	}
}

// silence drops all traffic on the open connections.
func (n *Network) silence() {
	n.DropResponses()
	n.apply(false, func(p *pipe) { p.dropRequests.Store(true) })
}

// DropResponses drops what the brokers send to the client on the open connections. Requests still
// reach the brokers.
func (n *Network) DropResponses() { n.apply(false, func(p *pipe) { p.dropResponses.Store(true) }) }

// Down closes the open connections and rejects new ones.
func (n *Network) Down() { n.apply(true, (*pipe).close) }

// Reset closes the open connections and accepts new ones.
func (n *Network) Reset() { n.apply(false, (*pipe).close) }

// apply calls change for every connection, and sets whether new connections are rejected (down).
func (n *Network) apply(down bool, change func(*pipe)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.down = down
	for _, p := range n.pipes {
		change(p)
	}
}

func (n *Network) close() {
	n.Down()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, listener := range n.listeners {
		_ = listener.Close()
	}
}

func (p *pipe) close() { _, _ = p.client.Close(), p.server.Close() }
