package server

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"sync"
	"time"
)

const (
	// requestCost is what a pending request counts for, in bytes, besides its buffered body. It
	// stands for its goroutines, headers and fixed buffers.
	requestCost = 64 << 10

	// minBodies is how many bodies of Config.MaxBuffered bytes always fit in the budget.
	minBodies = 16
)

// pendingRequests bounds the memory of the requests that any client can keep open: those without a
// valid token or, on a server without tokens, those whose body is still arriving. The connection
// limit cannot, because one HTTP/2 connection carries hundreds of requests.
//
// Over its budget, it aborts the oldest request of the address that uses the most. Rejecting the
// newest instead would let a few slow requests lock everyone out.
type pendingRequests struct {
	limiter *connLimiter
	budget  int64

	mu     sync.Mutex
	costs  map[*pendingRequest]int64
	byHost map[string]int64
	total  int64
	seen   int
}

type pendingRequest struct {
	all         *pendingRequests
	conn        *connInfo
	order       int
	multiplexed bool

	mu     sync.Mutex
	writer http.ResponseWriter // nil after release, because it must not outlive its handler
}

type pendingKey struct{}

// newPendingRequests returns a tracker of unfinished requests. Its memory budget allows as many as
// there may be unauthenticated connections. If handlers buffer bodies of up to maxBuffered bytes, it
// also allows at least minBodies of those.
func newPendingRequests(limiter *connLimiter, maxBuffered int64) *pendingRequests {
	requests := int64(limiter.maxConns / anonymousShare)
	budget := requests * requestCost
	if maxBuffered > 0 {
		budget = max(budget, minBodies*(requestCost+maxBuffered))
	}

	return &pendingRequests{
		limiter: limiter,
		budget:  budget,
		costs:   map[*pendingRequest]int64{},
		byHost:  map[string]int64{},
	}
}

// limit wraps next so that each request is pending until its response has been sent.
func (all *pendingRequests) limit(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer all.add(w, r).release()
		next.ServeHTTP(w, r)
		flushStream(w, r)
	})
}

// flushStream sends the buffered end of an HTTP/2 response. net/http would do that after the handler
// has returned, where a client that accepts no data could keep the request open uncounted.
func flushStream(w http.ResponseWriter, r *http.Request) {
	if r.ProtoMajor > 1 {
		_ = http.NewResponseController(w).Flush() // fails only if the client has gone
	}
}

// add counts r as pending. Release it before its handler returns.
func (all *pendingRequests) add(w http.ResponseWriter, r *http.Request) *pendingRequest {
	p := &pendingRequest{all: all, conn: connOf(r), multiplexed: r.ProtoMajor > 1, writer: w}

	all.mu.Lock()
	all.seen++
	p.order = all.seen
	all.costs[p] = 0
	all.mu.Unlock()

	p.grow(requestCost)
	return p
}

// charge adds n bytes to the memory that the unfinished request p counts for. If that exceeds the
// budget, it stops counting requests until the rest fit, and returns them for the caller to abort. It
// does nothing if p is no longer counted.
func (all *pendingRequests) charge(p *pendingRequest, n int64) (evicted []*pendingRequest) {
	all.mu.Lock()
	defer all.mu.Unlock()

	if _, pending := all.costs[p]; !pending {
		return nil
	}
	all.costs[p] += n
	all.byHost[p.conn.host] += n
	all.total += n

	for all.total > all.budget {
		worst := cmp.Or(all.worst(p), p)
		all.remove(worst)
		evicted = append(evicted, worst)
	}
	return evicted
}

// worst returns the request to abort so that the request active can continue. It picks the oldest
// request of the client address that uses the most memory, or nil if active is the only request.
//
// It never picks active. Many stalled requests from different addresses may each cost only requestCost.
// The first bytes of a body would then make active the most expensive, and no upload could finish.
func (all *pendingRequests) worst(active *pendingRequest) (worst *pendingRequest) {
	var most int64
	for p := range all.costs {
		if p == active {
			continue
		}
		used := all.byHost[p.conn.host]
		if worst == nil || cmp.Or(cmp.Compare(used, most), worst.order-p.order) > 0 {
			worst, most = p, used
		}
	}
	return worst
}

// remove stops counting p's memory, in the total and for its client's address. all.mu must be held.
func (all *pendingRequests) remove(p *pendingRequest) {
	cost := all.costs[p]
	delete(all.costs, p)
	all.total -= cost

	all.byHost[p.conn.host] -= cost
	if all.byHost[p.conn.host] == 0 {
		delete(all.byHost, p.conn.host)
	}
}

// grow adds n bytes to the memory that p counts for, and aborts the requests that no longer fit the
// budget.
func (p *pendingRequest) grow(n int64) {
	for _, evicted := range p.all.charge(p, n) {
		evicted.abort()
	}
}

// release stops counting p. It may be called more than once.
func (p *pendingRequest) release() {
	p.mu.Lock()
	p.writer = nil
	p.mu.Unlock()

	p.all.mu.Lock()
	defer p.all.mu.Unlock()
	p.all.remove(p)
}

// abort ends the unfinished request p, unless it has been released. It closes the connection or, on
// an HTTP/2 connection that is in use, fails only p's stream by setting its deadlines in the past.
func (p *pendingRequest) abort() {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.writer == nil {
		return
	}
	p.all.limiter.warn()

	// A load balancer's connection also carries other clients' requests, so only the stream is reset.
	if p.multiplexed && p.all.limiter.inUse(p.conn) {
		past := time.Unix(1, 0)
		controller := http.NewResponseController(p.writer)
		_ = controller.SetWriteDeadline(past) // neither fails on HTTP/2
		_ = controller.SetReadDeadline(past)
		return
	}
	closeNow(p.conn.conn)
}

func withPending(r *http.Request, p *pendingRequest) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), pendingKey{}, p))
}

// CountedBody returns the body of r for a handler that keeps it in memory, on a server with a
// Config.StallTimeout. Until the body is complete, what has been read counts against the server's
// budget for unfinished requests.
func CountedBody(r *http.Request) io.ReadCloser {
	p, ok := r.Context().Value(pendingKey{}).(*pendingRequest)
	if !ok {
		return r.Body
	}
	return countedBody{ReadCloser: r.Body, request: p}
}

type countedBody struct {
	io.ReadCloser
	request *pendingRequest
}

// Read implements io.Reader.
func (b countedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.request.grow(int64(n))
	return n, err
}
