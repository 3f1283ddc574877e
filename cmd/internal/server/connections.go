package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// Limits for connections that have not presented a valid bearer token. They apply only if
// Config.Tokens is set.
const (
	anonymousReadTimeout  = 15 * time.Second
	anonymousWriteTimeout = 30 * time.Second
	// anonymousShare limits unauthenticated connections to 1/anonymousShare of the maximum.
	anonymousShare = 4
)

// connLimiter limits open connections. At the limit it closes a connection of the caller that has
// the most, so one caller can use all spare connections but cannot lock out others. A caller is
// identified by its bearer token or, until it has presented one, by its remote address.
type connLimiter struct {
	maxConns, maxAnonymous int

	log      *slog.Logger
	warnings rate.Sometimes

	mu   sync.Mutex
	open map[net.Conn]*connInfo
	// anonymousCount is the number of open unauthenticated connections. seen is the number of
	// connections accepted so far, including closed ones.
	anonymousCount, seen int
	// held is the sum of connInfo.held.
	held int
}

// holder is the caller whose connection count includes a given connection: the remote address or,
// once a request on it has authenticated, the owner of the latest bearer token.
type holder struct {
	host string
	who  Identity
}

type connInfo struct {
	conn net.Conn
	host string // see remoteHost

	holder holder
	order  int
	// idle is true between the requests of an authenticated connection.
	idle bool
	// anonymous is true while the connection is open and unauthenticated.
	anonymous bool
	// held counts the connection's fully received requests that are still being handled. While it
	// is positive, the limiter does not close the connection to make room for another. Only
	// limitStalls counts requests, so held stays zero if Config.Tokens is set.
	held int
}

// evictsBefore returns a positive number if c should be closed rather than other when the
// connection limit is reached. Idle connections go first, then older ones.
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

func connOf(r *http.Request) *connInfo { return r.Context().Value(connKey{}).(*connInfo) }

func newConnLimiter(maxConns int, log *slog.Logger) *connLimiter {
	return &connLimiter{
		maxConns:     maxConns,
		maxAnonymous: maxConns / anonymousShare,
		log:          log,
		warnings:     rate.Sometimes{Interval: 10 * time.Second},
		open:         map[net.Conn]*connInfo{},
	}
}

// warn logs, at a limited rate, that a request was aborted.
func (l *connLimiter) warn() {
	l.warnings.Do(func() {
		l.log.Warn("too many requests are open, so some are aborted; "+
			"unless this is an attack, raise the connection limit", "limit", l.maxConns)
	})
}

// accept starts tracking a new connection, and closes a connection if that exceeds a limit. It is
// an http.Server.ConnContext hook.
func (l *connLimiter) accept(ctx context.Context, c net.Conn) context.Context {
	host := remoteHost(c)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.seen++
	l.anonymousCount++
	info := &connInfo{conn: c, host: host, holder: holder{host: host}, order: l.seen, anonymous: true}
	l.open[c] = info
	if l.anonymousCount > l.maxAnonymous || len(l.open) > l.maxConns {
		l.evict()
	}
	return context.WithValue(ctx, connKey{}, info)
}

// remoteHost returns the address by which a client's connections are counted. For IPv6 it returns the
// /64 network, because one client can use any address in that network.
func remoteHost(c net.Conn) string {
	host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	address, err := netip.ParseAddr(host)
	if err != nil || address.Is4() {
		return host
	}
	return netip.PrefixFrom(address, 64).Masked().String()
}

// evict makes room by closing one connection of the caller that has the most, preferring an idle
// one and then the oldest. It skips those with a held request and, if the limit for unauthenticated
// connections is exceeded, all authenticated ones. The connection just accepted is always eligible.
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
	closeNow(out)
}

func closeNow(c net.Conn) {
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn() // closing TLS writes an alert, which can block
	}
	_ = c.Close()
}

// remove stops tracking a connection, if it is still tracked. l.mu must be held.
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

// markAuthenticated counts a connection against the identity who, instead of against its remote
// address and the limit for unauthenticated connections.
func (l *connLimiter) markAuthenticated(info *connInfo, who Identity) {
	l.mu.Lock()
	defer l.mu.Unlock()
	info.holder = holder{who: who}
	if info.anonymous {
		info.anonymous = false
		l.anonymousCount--
	}
}

// hold adds n (1 or -1) to the count of requests being handled on r's connection. While the count
// is positive, the limiter does not close that connection to make room for another.
func (l *connLimiter) hold(r *http.Request, n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	connOf(r).held += n
	l.held += n
}

// admits reports whether there is room for another request on a connection. One HTTP/2 connection can
// carry many requests, which must not multiply the limit. So once the server is handling maxConns
// requests, it admits a new one only on a connection that has none in progress.
func (l *connLimiter) admits(info *connInfo) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return info.held == 0 || l.held < l.maxConns
}

// inUse reports whether a connection has authenticated, or has a fully received request.
func (l *connLimiter) inUse(info *connInfo) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !info.anonymous || info.held > 0
}

// authenticate wraps next so that a request with a valid bearer token marks its connection as
// authenticated. Such a request also gets new read and write deadlines. The parameter buyers is the
// timeout for a buyer's request, and others is the timeout for every other role. A request without a
// valid token is limited by [pendingRequests].
func (l *connLimiter) authenticate(tokens *Tokens, buyers, others time.Duration, next http.Handler) http.Handler {
	anonymous := newPendingRequests(l, 0).limit(next)

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who, known := tokens.Bearer(r)
		if !known {
			anonymous.ServeHTTP(w, r)
			return
		}
		l.markAuthenticated(connOf(r), who)

		timeout := others
		if who.Role == Buyer {
			timeout = buyers
		}
		until, controller := time.Now().Add(timeout), http.NewResponseController(w)
		_ = controller.SetReadDeadline(until) // fails only on a closed connection
		_ = controller.SetWriteDeadline(until)

		next.ServeHTTP(w, r)
	})
}
