package serve

import (
	"net"
	"net/http"
	"testing"
)

// caller is a fake connection with a chosen remote address.
type caller struct {
	net.Conn
	from   string
	closed bool
}

func (c *caller) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.from), Port: 1} }
func (c *caller) Close() error         { c.closed = true; return nil }

// Authenticated connections and quiet addresses survive a connection flood.
func TestConnLimiter_EvictsBusiestAddress(t *testing.T) {
	t.Parallel()
	g := newGuests(16) // allows 4 unauthenticated connections
	come := func(from string) (*caller, *guest) {
		c := &caller{from: from}
		one, _ := g.welcome(t.Context(), c).Value(guestKey{}).(*guest)
		return c, one
	}
	buyer, known := come("10.0.0.9")
	g.met(known)
	quiet, _ := come("10.0.0.1")
	var loud []*caller
	for range 50 {
		c, _ := come("10.0.0.2")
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
	if g.strangers != 0 || len(g.open) != 0 {
		t.Errorf("left: got %d of %d, want none", g.strangers, len(g.open))
	}
}

// A connection evicted while its token is being checked must free one slot, not two.
func TestConnLimiter_EvictedConnectionCountedOnce(t *testing.T) {
	t.Parallel()
	g := newGuests(8) // allows 2 unauthenticated connections
	first, _ := g.welcome(t.Context(), &caller{from: "10.0.0.1"}).Value(guestKey{}).(*guest)
	for range 2 {
		g.welcome(t.Context(), &caller{from: "10.0.0.1"})
	}
	g.met(first)
	g.welcome(t.Context(), &caller{from: "10.0.0.1"})
	if got := len(g.open); got != 2 {
		t.Errorf("open connections: got %d, want 2", got)
	}
}
