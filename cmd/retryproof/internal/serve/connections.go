package serve

import (
	"context"
	"net"
	"net/http"
	"sync"
	"time"
)

// What somebody gets who has not shown who they are: this long to send a request and to
// take its answer, and a connection as long as there is room.
const (
	strangersSend = 15 * time.Second
	strangersTake = 30 * time.Second
	// strangersShare is their part of all connections: one in so many.
	strangersShare = 4
)

// guests bounds the open connections. When there is no room for another, the oldest
// stranger of the busiest address has to go: so one address cannot keep others out by
// opening many, and who has shown a token is never sent away.
type guests struct {
	most int
	mu   sync.Mutex
	open map[net.Conn]*guest
	// strangers counts those among the open ones who have shown nothing; seen counts all
	// that ever came.
	strangers, seen int
}

type guest struct {
	host  string
	order int
	// stranger: it is open, and has shown no token.
	stranger bool
}

type guestKey struct{}

func newGuests(most int) *guests { return &guests{most: most, open: map[net.Conn]*guest{}} }

// welcome is http.Server.ConnContext.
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

// sendAway closes a stranger's connection. There is one: whoever came last.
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

// changed is http.Server.ConnState.
func (g *guests) changed(c net.Conn, state http.ConnState) {
	if state == http.StateClosed || state == http.StateHijacked {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.forget(c)
	}
}

// met notes that a guest has shown a token.
func (g *guests) met(one *guest) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if one.stranger {
		one.stranger = false
		g.strangers--
	}
}

// recognise gives those who show a token the time that their requests need.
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
			_ = answer.SetReadDeadline(until) // a connection that has ended needs none
			_ = answer.SetWriteDeadline(until)
		}
		next.ServeHTTP(w, r)
	})
}
