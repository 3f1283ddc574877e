package proxy

import (
	"maps"
	"net/http"
	"net/http/httputil"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/retryproof/retryproof/idempotency"
)

// The proxy has no CORS policy. Responses that it produces itself, such as replays, get the headers
// that the upstream would have sent to the same origin.

const (
	allowOrigin      = "Access-Control-Allow-Origin"
	allowCredentials = "Access-Control-Allow-Credentials"
	allowHeaders     = "Access-Control-Allow-Headers"
	exposeHeaders    = "Access-Control-Expose-Headers"
	requestMethod    = "Access-Control-Request-Method"
	requestHeaders   = "Access-Control-Request-Headers"

	// storedExpose carries exposeHeaders in a stored response, from which CORS headers are removed.
	// A preflight cannot supply it: many servers send it only with the actual response.
	storedExpose = "Retryproof-Expose-Headers"

	protocolHeaders = idempotency.HeaderReplayed + ", " + idempotency.HeaderExpires + ", " +
		idempotency.HeaderBody + ", Retry-After"
)

// grant is the upstream's decision about one origin. It denies access if origin is empty.
type grant struct {
	origin, credentials string
	learned             time.Time
}

// grantKey has a nil route for requests that pass through.
type grantKey struct {
	origin, host string
	route        *route
}

// grants caches decisions. An old one is still used while the upstream is unreachable.
type grants struct {
	mu    sync.Mutex
	cache map[grantKey]grant
}

const (
	maxGrants     = 1000
	maxGrantBytes = 512
	grantTTL      = time.Minute
)

func keyOf(r *http.Request, route *route) grantKey {
	return grantKey{origin: r.Header.Get("Origin"), host: r.Host, route: route}
}

func (g *grants) get(key grantKey) grant {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.cache[key]
}

// learn records the decision in a response of the upstream.
func (g *grants) learn(key grantKey, response http.Header) grant {
	learned := grant{response.Get(allowOrigin), response.Get(allowCredentials), time.Now()}
	if key.origin == "" || len(key.origin)+len(key.host) > maxGrantBytes {
		return learned
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	if len(g.cache) >= maxGrants { // anyone can send an origin, so denials go first
		maps.DeleteFunc(g.cache, func(_ grantKey, old grant) bool { return old.origin == "" })
	}
	if g.cache == nil || len(g.cache) >= maxGrants {
		g.cache = map[grantKey]grant{}
	}
	g.cache[key] = learned
	return learned
}

func (g grant) apply(response http.Header) {
	if g.origin != "*" {
		response.Add("Vary", "Origin")
	}
	if g.origin == "" {
		return
	}

	response.Set(allowOrigin, g.origin)
	if g.credentials != "" {
		response.Set(allowCredentials, g.credentials)
	}
}

// isCrossOrigin reports whether the response to r may need CORS headers.
func isCrossOrigin(r *http.Request) bool {
	return r.Header.Get("Origin") != "" && r.Header.Get("Sec-Fetch-Site") != "same-origin"
}

// grantFor returns the upstream's decision about r, sending it a preflight request if necessary.
func (p *Proxy) grantFor(r *http.Request, route *route) grant {
	key := keyOf(r, route)
	cached := p.grants.get(key)
	if time.Since(cached.learned) < grantTTL {
		return cached
	}

	preflight, err := p.newSubrequest(r.Context(), r, "/"+strings.TrimLeft(rawPath(r), "/"))
	if err != nil {
		return cached
	}
	preflight.Method = http.MethodOptions
	preflight.Header.Set(requestMethod, route.method)

	status, header, _, err := p.fetch(preflight)
	if err != nil || status >= http.StatusInternalServerError {
		return cached
	}
	return p.grants.learn(key, header)
}

// servePreflight forwards the preflight request for a protected route. The upstream has no reason to
// allow the Idempotency-Key header, so the proxy allows it for the origins that the upstream accepts.
func (p *Proxy) servePreflight(w http.ResponseWriter, r *http.Request, route *route) {
	requested := strings.FieldsFunc(strings.Join(r.Header.Values(requestHeaders), ","),
		func(r rune) bool { return r == ',' || r == ' ' })
	isKey := func(name string) bool { return strings.EqualFold(name, idempotency.HeaderKey) }
	others := slices.DeleteFunc(slices.Clone(requested), isKey)

	forwarder := *p.plain
	forwarder.Rewrite = func(r *httputil.ProxyRequest) {
		p.rewrite(r)
		r.Out.Header.Del(requestHeaders)
		if len(others) > 0 {
			r.Out.Header.Set(requestHeaders, strings.Join(others, ","))
		}
	}
	forwarder.ModifyResponse = func(resp *http.Response) error {
		if resp.Header.Get(allowOrigin) == "" {
			return nil
		}

		p.grants.learn(keyOf(r, route), resp.Header)
		if len(others) < len(requested) {
			appendList(resp.Header, allowHeaders, idempotency.HeaderKey)
		}
		return nil
	}
	forwarder.ServeHTTP(w, r)
}

// addCORS completes the CORS headers of a response on a protected route. relayed reports that the
// upstream has just produced it.
func (p *Proxy) addCORS(h http.Header, r *http.Request, route *route, relayed bool) {
	exposed := h.Get(storedExpose)
	h.Del(storedExpose)
	if !isCrossOrigin(r) {
		return
	}

	if !relayed {
		p.grantFor(r, route).apply(h)
	}
	if h.Get(allowOrigin) == "" {
		return
	}

	if relayed {
		p.grants.learn(keyOf(r, route), h)
	} else if exposed != "" {
		h.Set(exposeHeaders, exposed)
	}
	appendList(h, exposeHeaders, protocolHeaders)
}

// appendList adds an element to a header whose value is a comma-separated list.
func appendList(h http.Header, name, element string) {
	h.Set(name, strings.Join(append(h.Values(name), element), ", "))
}
