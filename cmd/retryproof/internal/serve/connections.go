package serve

import (
	"context"
	"net"
	"net/http"
	"sync"
	"time"
)

// Limits for connections that have not presented a valid token.
const (
	strangersSend = 15 * time.Second
	strangersTake = 30 * time.Second
	// strangersShare limits them to 1/strangersShare of all connections.
	strangersShare = 4
)

// guests limits open connections. At the limit it closes the oldest unauthenticated connection of
// the address that has the most, so one address cannot lock out others. Authenticated connections
// are never evicted.
type guests struct {
	most int
	mu   sync.Mutex
	open map[net.Conn]*guest
	// strangers counts open unauthenticated connections; seen counts all accepted ones.
	strangers, seen int
}

type guest struct {
	host  string
	order int
	// stranger is true while the connection is open and unauthenticated.
	stranger bool
}

type guestKey struct{}

func newGuests(most int) *guests { return &guests{most: most, open: map[net.Conn]*guest{}} }

// welcome tracks a new connection. It is an http.Server.ConnContext hook.
func (g *guests) welcome(ctx context.Context, c net.Conn) context.Context {
	host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	g.mu.Lock()
	defer g.mu.Unlock()
	g.seen++
	g.strangers++
	one := &guest{host: host, order: g.seen, stranger: true}
	g.open[c] = one
	if g.strangers > g.most/strangersShare || len(g.open) > g.most {
		g.sendAway()
	}
	return context.WithValue(ctx, guestKey{}, one)
}

// sendAway closes one unauthenticated connection. The one just accepted always qualifies.
func (g *guests) sendAway() {
	from := map[string]int{}
	for _, one := range g.open {
		if one.stranger {
			from[one.host]++
		}
	}
	var out net.Conn
	var worst *guest
	for c, one := range g.open {
		if one.stranger && (out == nil || from[one.host] > from[worst.host] || from[one.host] == from[worst.host] && one.order < worst.order) {
			out, worst = c, one
		}
	}
	g.forget(out)
	_ = out.Close()
}

func (g *guests) forget(c net.Conn) {
	if one := g.open[c]; one != nil && one.stranger {
		one.stranger = false
		g.strangers--
	}
	delete(g.open, c)
}

// changed stops tracking closed connections. It is an http.Server.ConnState hook.
func (g *guests) changed(c net.Conn, state http.ConnState) {
	if state == http.StateClosed || state == http.StateHijacked {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.forget(c)
	}
}

// met exempts a connection from eviction.
func (g *guests) met(one *guest) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if one.stranger {
		one.stranger = false
		g.strangers--
	}
}

// recognise marks connections with a valid token as authenticated and extends their deadlines.
func (g *guests) recognise(tokens *tokens, buyers, others time.Duration, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		of, known := tokens.bearer(r)
		patience := others
		if of.role == buyer {
			patience = buyers
		}
		if one, ok := r.Context().Value(guestKey{}).(*guest); ok && known {
			g.met(one)
			until, answer := time.Now().Add(patience), http.NewResponseController(w)
			_ = answer.SetReadDeadline(until) // fails only on a closed connection
			_ = answer.SetWriteDeadline(until)
		}
		next.ServeHTTP(w, r)
	})
}
