package server

import (
	"net"
	"net/http"
	"testing"
)

// fakeConn is a fake connection with a chosen remote address.
type fakeConn struct {
	net.Conn
	from   string
	closed bool
}

func (c *fakeConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.from), Port: 1} }
func (c *fakeConn) Close() error         { c.closed = true; return nil }

// Authenticated connections and quiet addresses survive a connection flood.
func TestConnLimiter_EvictsBusiestAddress(t *testing.T) {
	t.Parallel()
	g := newConnLimiter(16) // allows 4 unauthenticated connections
	connect := func(from string) (*fakeConn, *connInfo) {
		c := &fakeConn{from: from}
		one, _ := g.accept(t.Context(), c).Value(connKey{}).(*connInfo)
		return c, one
	}

	buyer, known := connect("10.0.0.9")
	g.markAuthenticated(known)
	quiet, _ := connect("10.0.0.1")
	var loud []*fakeConn
	for range 50 {
		c, _ := connect("10.0.0.2")
		loud = append(loud, c)
	}

	if buyer.closed || quiet.closed {
		t.Errorf("closed: the buyer %v, the quiet one %v, want neither", buyer.closed, quiet.closed)
	}

	for i, c := range loud {
		if want := i < len(loud)-3; c.closed != want {
			t.Errorf("connection %d: closed %v, want %v", i, c.closed, want)
		}
	}

	for c := range g.open {
		g.changed(c, http.StateClosed)
		g.changed(c, http.StateClosed)
	}

	if g.anonymousCount != 0 || len(g.open) != 0 {
		t.Errorf("left: got %d of %d, want none", g.anonymousCount, len(g.open))
	}
}

// A connection evicted while its token is being checked must free one slot, not two.
func TestConnLimiter_EvictedConnectionCountedOnce(t *testing.T) {
	t.Parallel()
	g := newConnLimiter(8) // allows 2 unauthenticated connections
	first, _ := g.accept(t.Context(), &fakeConn{from: "10.0.0.1"}).Value(connKey{}).(*connInfo)
	for range 2 {
		g.accept(t.Context(), &fakeConn{from: "10.0.0.1"})
	}
	g.markAuthenticated(first)
	g.accept(t.Context(), &fakeConn{from: "10.0.0.1"})
	if got := len(g.open); got != 2 {
		t.Errorf("open connections: got %d, want 2", got)
	}
}
