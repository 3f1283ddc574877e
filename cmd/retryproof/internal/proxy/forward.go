package proxy

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/idempotency"
)

// forwarder proxies requests to one upstream and deduplicates those that match a route.
//
// A crash before the key is claimed leaves nothing. After the claim, the upstream may or may not
// have received the request. Once the lease expires, the next retry follows the route's policy.
type forwarder struct {
	upstream  *url.URL
	transport http.RoundTripper
	plain     *httputil.ReverseProxy
	keyHeader string
	callers   []string
	log       *slog.Logger
	match     http.ServeMux
	routes    map[string]http.Handler // by pattern
}

// ServeHTTP implements http.Handler.
func (f *forwarder) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// The mux is used only for matching, because serving through it would redirect unclean paths.
	// The method is normalized because some upstreams treat "post" as POST.
	_, pattern := f.match.Handler(&http.Request{Method: strings.ToUpper(r.Method), URL: r.URL, Host: r.Host})
	if protected := f.routes[pattern]; protected != nil {
		protected.ServeHTTP(w, r)
		return
	}

	f.plain.ServeHTTP(w, r)
}

// protect puts a route behind the idempotency middleware.
func (f *forwarder) protect(route route, middleware *idempotency.Middleware) (err error) {
	defer func() {
		if cause := recover(); cause != nil { // ServeMux panics on an invalid pattern
			err = fmt.Errorf("--route %q: %v", route.pattern, cause)
		}
	}()
	f.match.Handle(route.pattern, http.NotFoundHandler())

	forward := func(w http.ResponseWriter, r *http.Request) { f.forward(route, w, r) }
	f.routes[route.pattern] = middleware.Handler(http.HandlerFunc(forward))

	return nil
}

// caller identifies the client by a hash of its credentials. Only the upstream verifies them.
func (f *forwarder) caller(r *http.Request) (string, error) {
	digest := sha256.New()
	for _, name := range f.callers {
		values := r.Header.Values(name)
		if cookie, ok := strings.CutPrefix(name, "cookie:"); ok {
			values = nil
			for _, c := range r.CookiesNamed(cookie) {
				values = append(values, c.Value)
			}
		}
		fmt.Fprintf(digest, "%q", values)
	}

	return hex.EncodeToString(digest.Sum(nil)), nil
}

// claim is the state of a request whose key is recorded. The ReverseProxy hooks read it from the
// request's context.
type claim struct {
	*idempotency.Attempt
	lookup *lookup // nil if the route has none
}

type claimKey struct{}

// claimOf returns nil for a request that is passed through.
func claimOf(r *http.Request) *claim {
	c, _ := r.Context().Value(claimKey{}).(*claim)
	return c
}

var (
	errNeedsOperator = errors.New("the route has no recovery policy; use retryproof proxy resolve")
	errGateway       = errors.New("a gateway returned 502 or 504; the upstream may still be working")
)

// forward handles one attempt of a protected request.
func (f *forwarder) forward(route route, w http.ResponseWriter, r *http.Request) {
	attempt := idempotency.AttemptFrom(r.Context())
	if attempt == nil || attempt.ID == "" { // no key, as --optional allows
		f.plain.ServeHTTP(w, r)
		return
	}
	c := &claim{Attempt: attempt, lookup: route.lookup}

	if attempt.Rerun && !route.rerun {
		if route.lookup == nil {
			f.writeUnknown(w, c, errNeedsOperator)
			return
		}

		switch record, err := f.lookUp(r, route.lookup, c.DerivedKey()); {
		case err != nil:
			f.writeUnknown(w, c, err)
			return
		case record != nil:
			writeRecord(w, record)
			return
		}
	}

	// Hiding Flush keeps the response buffered until it is stored.
	ctx := context.WithValue(r.Context(), claimKey{}, c)
	f.plain.ServeHTTP(struct{ http.ResponseWriter }{w}, r.WithContext(ctx))
}

// rewrite builds the upstream request, replacing the client's key with the derived key.
func (f *forwarder) rewrite(p *httputil.ProxyRequest) {
	p.SetURL(f.upstream)
	p.Out.Header["X-Forwarded-For"] = p.In.Header["X-Forwarded-For"]
	p.SetXForwarded()

	if c := claimOf(p.In); c != nil {
		p.Out.Header.Del(idempotency.HeaderKey)
		p.Out.Header.Set(f.keyHeader, c.DerivedKey())
	}

	// http.Transport automatically retries a bodyless request that has one of these headers, but
	// the upstream does not deduplicate. Lowercase names hide them from the transport.
	for _, name := range []string{"Idempotency-Key", "X-Idempotency-Key"} {
		if values, ok := p.Out.Header[name]; ok {
			delete(p.Out.Header, name)
			p.Out.Header[strings.ToLower(name)] = values
		}
	}
}

// classify overrides the middleware's interpretation of some upstream statuses.
func classify(resp *http.Response) error {
	c := claimOf(resp.Request)
	if c == nil {
		return nil
	}

	switch resp.StatusCode {
	case http.StatusAccepted:
		c.Report(nil) // final here: the upstream reports further progress on another endpoint
	case http.StatusBadGateway, http.StatusGatewayTimeout:
		if c.lookup != nil {
			return errGateway
		}
	}

	return nil
}

// handleError responds when the upstream did not.
func (f *forwarder) handleError(w http.ResponseWriter, r *http.Request, err error) {
	c := claimOf(r)

	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" && (c == nil || !c.Rerun) {
		notSent := retryproof.Reject(retryproof.CodeUnavailable,
			"the upstream is unreachable; the request was not sent", nil)
		if c != nil {
			c.Report(notSent)
		}
		idempotency.ProblemOf(notSent).Write(w)
		return
	}

	if c == nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	if record := f.pollLookup(r, c); record != nil {
		writeRecord(w, record)
		return
	}
	f.writeUnknown(w, c, err)
}

// pollLookup repeats the route's lookup until it finds a record or the lease ends. The upstream may
// still be working, so an empty result proves nothing yet.
func (f *forwarder) pollLookup(r *http.Request, c *claim) []byte {
	if c.lookup == nil {
		return nil
	}

	for pause := 50 * time.Millisecond; ; pause = min(2*pause, 2*time.Second) {
		select {
		case <-time.After(pause):
		case <-r.Context().Done():
			return nil
		}
		if record, _ := f.lookUp(r, c.lookup, c.DerivedKey()); record != nil {
			return record
		}
	}
}

func (f *forwarder) writeUnknown(w http.ResponseWriter, c *claim, cause error) {
	f.log.Warn("outcome of an upstream request is unknown", "operation", c.ID, "error", cause)
	cli.Reject(w, retryproof.CodeUnknown, "the upstream's response was lost; retry with the same key")
}

// writeRecord responds with the record that a lookup found.
func writeRecord(w http.ResponseWriter, record []byte) {
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(record) //nolint:gosec // the upstream's JSON, served as JSON
}
