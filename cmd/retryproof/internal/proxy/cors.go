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

	// storedExpose is a private header that preserves Access-Control-Expose-Headers for replays,
	// because CORS headers are removed from stored responses. A preflight request cannot recover
	// the value: many servers send it only with the actual response.
	storedExpose = "Retryproof-Expose-Headers"

	protocolHeaders = idempotency.HeaderReplayed + ", " + idempotency.HeaderExpires + ", " +
		idempotency.HeaderBody + ", Retry-After"
)

// grant holds the CORS headers with which the upstream allowed or denied one browser origin. An
// empty origin field means that access is denied.
type grant struct {
	origin, credentials string
	learned             time.Time
}

// grantKey is the cache key of a CORS decision: the request's origin, host and route. route is nil
// for requests that the proxy passes through without deduplication.
type grantKey struct {
	origin, host string
	route        *route
}

// grants caches which browser origins the upstream allows, so that replays and the proxy's own
// errors get the same CORS headers. An expired entry is still used while the upstream is
// unreachable.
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

// learn reads the CORS decision from the headers of an upstream response, caches it under key and
// returns it. It does not cache the decision if the request has no origin, or if its origin and host
// together are longer than maxGrantBytes.
func (g *grants) learn(key grantKey, response http.Header) grant {
	learned := grant{
		origin:      response.Get(allowOrigin),
		credentials: response.Get(allowCredentials),
		learned:     time.Now(),
	}
	if key.origin == "" || len(key.origin)+len(key.host) > maxGrantBytes {
		return learned
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	// Any client can fill the cache with invented origins, so a full cache drops its denials first. If
	// it is still full after that, it is emptied.
	if len(g.cache) >= maxGrants {
		maps.DeleteFunc(g.cache, func(_ grantKey, old grant) bool { return old.origin == "" })
	}
	if g.cache == nil || len(g.cache) >= maxGrants {
		g.cache = map[grantKey]grant{}
	}
	g.cache[key] = learned
	return learned
}

// apply adds the upstream's CORS decision to the headers of a response that the proxy has produced.
// For a denied origin, it adds only Vary.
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

// grantFor returns the upstream's CORS decision for the origin of r. Unless a recent decision is cached,
// it sends the upstream a preflight request. If that request fails, it returns the expired decision, or
// a denial if there is none.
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

// servePreflight forwards the CORS preflight request for a deduplicated route. The upstream may not
// know the Idempotency-Key header, so the proxy adds it to the allowed headers for the origins that
// the upstream accepts.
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

// addCORS adds the missing CORS headers to h, the headers of a response on a deduplicated route.
// relayed is true if the response comes directly from the upstream, and false for a replay or an
// error from the proxy.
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
