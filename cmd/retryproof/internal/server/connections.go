package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"time"
)

// Limits for connections that have not presented a valid token.
const (
	anonymousReadTimeout  = 15 * time.Second
	anonymousWriteTimeout = 30 * time.Second
	// anonymousShare limits them to 1/anonymousShare of all connections.
	anonymousShare = 4
)

// connLimiter limits open connections. At the limit it closes a connection of the caller that has the
// most, so one caller can use all spare connections but cannot lock out others. Until a connection
// has presented a token, its caller is its address.
type connLimiter struct {
	maxConns, maxAnonymous int

	mu   sync.Mutex
	open map[net.Conn]*connInfo
	// anonymousCount counts open unauthenticated connections; seen counts all accepted ones.
	anonymousCount, seen int
}

// holder is an address, or the identity that last authenticated on a connection.
type holder struct {
	host string
	who  Identity
}

type connInfo struct {
	holder holder
	order  int
	// idle is true between the requests of an authenticated connection.
	idle bool
	// anonymous is true while the connection is open and unauthenticated.
	anonymous bool
	// held counts the requests that protect the connection from eviction.
	held int
}

// evictsBefore returns a positive number if c should be closed rather than other.
func (c *connInfo) evictsBefore(other *connInfo) int {
	switch {
	case c.idle == other.idle:
		return other.order - c.order
	case c.idle:
		return 1
	}
	return -1
}

type connKey struct{}

func newConnLimiter(maxConns int) *connLimiter {
	return &connLimiter{maxConns: maxConns, maxAnonymous: maxConns / anonymousShare, open: map[net.Conn]*connInfo{}}
}

// accept tracks a new connection. It is an http.Server.ConnContext hook.
func (l *connLimiter) accept(ctx context.Context, c net.Conn) context.Context {
	host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	l.mu.Lock()
	defer l.mu.Unlock()
	l.seen++
	l.anonymousCount++
	info := &connInfo{holder: holder{host: host}, order: l.seen, anonymous: true}
	l.open[c] = info
	if l.anonymousCount > l.maxAnonymous || len(l.open) > l.maxConns {
		l.evict()
	}
	return context.WithValue(ctx, connKey{}, info)
}

// evict closes one connection of the holder that has the most, preferring an idle one and then the
// oldest. The one just accepted always qualifies.
func (l *connLimiter) evict() {
	onlyAnonymous := l.anonymousCount > l.maxAnonymous
	counts := map[holder]int{}
	for _, info := range l.open {
		counts[info.holder]++
	}

	var out net.Conn
	var worst *connInfo
	for c, info := range l.open {
		if info.held > 0 || onlyAnonymous && !info.anonymous {
			continue
		}
		if out == nil || cmp.Or(counts[info.holder]-counts[worst.holder], info.evictsBefore(worst)) > 0 {
			out, worst = c, info
		}
	}

	l.remove(out)
	if secure, ok := out.(*tls.Conn); ok {
		out = secure.NetConn() // closing TLS writes an alert, which can block
	}
	_ = out.Close()
}

func (l *connLimiter) remove(c net.Conn) {
	if info := l.open[c]; info != nil && info.anonymous {
		info.anonymous = false
		l.anonymousCount--
	}
	delete(l.open, c)
}

// changed tracks the state of a connection. It is an http.Server.ConnState hook.
func (l *connLimiter) changed(c net.Conn, state http.ConnState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if state == http.StateClosed || state == http.StateHijacked {
		l.remove(c)
	} else if info := l.open[c]; info != nil {
		info.idle = state == http.StateIdle && !info.anonymous
	}
}

// markAuthenticated assigns a connection to a caller.
func (l *connLimiter) markAuthenticated(info *connInfo, who Identity) {
	l.mu.Lock()
	defer l.mu.Unlock()
	info.holder = holder{who: who}
	if info.anonymous {
		info.anonymous = false
		l.anonymousCount--
	}
}

// hold adds n to the number of requests that protect the connection of r.
func (l *connLimiter) hold(r *http.Request, n int) {
	if info, ok := r.Context().Value(connKey{}).(*connInfo); ok {
		l.mu.Lock()
		defer l.mu.Unlock()
		info.held += n
	}
}

// authenticate marks connections with a valid token as authenticated and extends their deadlines.
func (l *connLimiter) authenticate(tokens *Tokens, buyers, others time.Duration, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who, known := tokens.Bearer(r)
		timeout := others
		if who.Role == Buyer {
			timeout = buyers
		}
		if info, ok := r.Context().Value(connKey{}).(*connInfo); ok && known {
			l.markAuthenticated(info, who)
			until, controller := time.Now().Add(timeout), http.NewResponseController(w)
			_ = controller.SetReadDeadline(until) // fails only on a closed connection
			_ = controller.SetWriteDeadline(until)
		}

		next.ServeHTTP(w, r)
	})
}
