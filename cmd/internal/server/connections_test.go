package server

import (
	"log/slog"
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
	g := newConnLimiter(16, slog.Default()) // allows 4 unauthenticated connections
	connect := func(from string) (*fakeConn, *connInfo) {
		c := &fakeConn{from: from}
		one, _ := g.accept(t.Context(), c).Value(connKey{}).(*connInfo)
		return c, one
	}

	buyer, known := connect("10.0.0.9")
	g.markAuthenticated(known, Identity{Name: "ann"})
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
	g := newConnLimiter(8, slog.Default()) // allows 2 unauthenticated connections
	first, _ := g.accept(t.Context(), &fakeConn{from: "10.0.0.1"}).Value(connKey{}).(*connInfo)
	for range 2 {
		g.accept(t.Context(), &fakeConn{from: "10.0.0.1"})
	}
	g.markAuthenticated(first, Identity{Name: "ann"})
	g.accept(t.Context(), &fakeConn{from: "10.0.0.1"})
	if got := len(g.open); got != 2 {
		t.Errorf("open connections: got %d, want 2", got)
	}
}

func TestConnLimiter_OneTokenCannotLockOutOthers(t *testing.T) {
	t.Parallel()
	for _, state := range []http.ConnState{http.StateIdle, http.StateActive} {
		g := newConnLimiter(16, slog.Default())
		connect := func(name string, state http.ConnState) *fakeConn {
			c := &fakeConn{from: "10.0.0.1"} // all behind one load balancer
			info, _ := g.accept(t.Context(), c).Value(connKey{}).(*connInfo)
			if name != "" {
				g.markAuthenticated(info, Identity{Name: name})
			}
			g.changed(c, state)
			return c
		}

		spared := []*fakeConn{connect("ann", http.StateIdle)}
		working := connect("mallory", http.StateActive)
		for i := range 100 {
			connect("mallory", state)
			if i == 50 {
				spared = append(spared, connect("bob", http.StateActive), connect("", http.StateActive))
			}
		}

		for i, c := range spared {
			if c.closed {
				t.Errorf("%v: connection %d of the other callers was closed", state, i)
			}
		}
		if len(g.open) != 16 || state == http.StateIdle && working.closed {
			t.Errorf("%v: got %d open and closed=%v, want 16, and idle ones closed first", state, len(g.open), working.closed)
		}
	}
}
