package proxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/idempotency"
)

// newTransport returns the HTTP transport for the upstream. Automatic compression is off, so that
// requests and responses pass through unchanged.
func (c *Config) newTransport() (*http.Transport, error) {
	secure := &tls.Config{MinVersion: tls.VersionTLS12, ClientSessionCache: tls.NewLRUClientSessionCache(0)}
	if c.Upstream.CAFile != "" {
		var err error
		if secure.RootCAs, err = cli.CertPool(c.Upstream.CAFile); err != nil {
			return nil, c.source.Wrap("upstream.ca_file", err)
		}
	}

	return &http.Transport{
		DialContext:           (&net.Dialer{Timeout: 10 * time.Second}).DialContext,
		TLSClientConfig:       secure,
		TLSHandshakeTimeout:   10 * time.Second,
		ResponseHeaderTimeout: c.Limits.PassThrough,
		ExpectContinueTimeout: time.Second,
		DisableCompression:    true,
		MaxIdleConnsPerHost:   256,

		// Shorter than the keep-alive of common servers (gunicorn: 2 seconds), so that the upstream
		// does not close a connection just as it is reused.
		IdleConnTimeout: 1500 * time.Millisecond,
	}, nil
}

// discardIfAbandoned returns the context for one request on a single-use connection. If that connection
// closes before a response, as after a timeout or a crash of the proxy, the kernel discards what is left
// of the request. It would otherwise retransmit it during a network outage, and could deliver it after
// the proxy has resent the request.
func discardIfAbandoned(ctx context.Context) context.Context {
	var socket atomic.Pointer[net.TCPConn]
	setLinger := func(seconds int) {
		if tcp := socket.Load(); tcp != nil {
			_ = tcp.SetLinger(seconds) // fails only if the connection is closed
		}
	}

	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(got httptrace.GotConnInfo) {
			conn := got.Conn
			if secure, ok := conn.(*tls.Conn); ok {
				conn = secure.NetConn()
			}
			tcp, _ := conn.(*net.TCPConn)
			socket.Store(tcp)
			setLinger(0)
		},

		// The request has arrived, so spare the upstream a reset.
		GotFirstResponseByte: func() { setLinger(-1) },
	})
}

// httpUpgrade matches Upgrade header values, such as h2c, after which a connection still carries
// HTTP requests. The proxy removes such upgrades, because those requests would bypass deduplication
// and the removal of untrusted headers.
var httpUpgrade = regexp.MustCompile(`(?i)\b(h2|http|tls|spdy)`)

// rewrite builds the request for the upstream. It keeps the client's raw path and query, which
// httputil.ReverseProxy would normalize, and its Host header unless upstream.host is set.
func (p *Proxy) rewrite(r *httputil.ProxyRequest) {
	in, out := r.In, r.Out
	out.URL.Scheme, out.URL.Host = p.config.upstream.Scheme, p.config.upstream.Host
	out.Host = cmp.Or(p.config.Upstream.Host, in.Host)
	out.URL.RawQuery = in.URL.RawQuery
	if raw := in.URL.RawPath; raw != "" && !strings.HasPrefix(raw, "//") {
		out.URL.Opaque = raw
	}
	p.setForwarded(in, out.Header)

	if httpUpgrade.MatchString(out.Header.Get("Upgrade")) {
		for _, name := range [...]string{"Connection", "Upgrade", "Http2-Settings"} {
			out.Header.Del(name)
		}
	}

	// http.Transport automatically retries a bodyless request that has one of these headers, but
	// the upstream does not deduplicate. Lowercase names hide them from the transport.
	for _, name := range [...]string{"Idempotency-Key", "X-Idempotency-Key"} {
		if values, ok := out.Header[name]; ok {
			delete(out.Header, name)
			out.Header[strings.ToLower(name)] = values
		}
	}
}

// setForwarded sets the X-Forwarded-* headers that describe the client. If the request came from a
// trusted proxy, its headers are kept without appending that proxy's address, so an application
// that counts proxies in X-Forwarded-For still finds the same client.
func (p *Proxy) setForwarded(in *http.Request, out http.Header) {
	peer, trusted := p.peer(in)
	madeByProxy := in.RemoteAddr == ""
	if trusted || madeByProxy {
		for _, name := range [...]string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
			if values, ok := in.Header[name]; ok {
				out[name] = values
			}
		}
	} else {
		p.dropForwarded(in, out)
	}

	if out["X-Forwarded-For"] == nil && peer.IsValid() {
		out["X-Forwarded-For"] = []string{peer.String()}
	}
	if out["X-Forwarded-Proto"] == nil && in.TLS != nil {
		out["X-Forwarded-Proto"] = []string{"https"}
	}
	if out["X-Forwarded-Host"] == nil && p.config.Upstream.Host != "" {
		out["X-Forwarded-Host"] = []string{in.Host}
	}
}

// dropForwarded removes the headers that only a trusted proxy may set, such as X-Forwarded-For. The
// upstream trusts this proxy's address, so it would accept forged values. Names with '_' in place
// of '-' are removed too, because CGI and WSGI treat them as the same.
func (p *Proxy) dropForwarded(in *http.Request, out http.Header) {
	dropped := ""
	for name := range in.Header {
		plain := strings.ToLower(strings.ReplaceAll(name, "_", "-"))
		describesClient := plain == "forwarded" || plain == "x-real-ip" ||
			strings.HasPrefix(plain, "x-forwarded-")
		namesCaller := strings.EqualFold(plain, strings.ReplaceAll(p.config.Caller.Header, "_", "-"))
		if describesClient || namesCaller {
			delete(out, name)
			dropped = name
		}
	}

	if dropped != "" {
		p.warn("removed a header from an untrusted address, "+
			"because only trusted proxies may set it; if the address is your load balancer's, "+
			"add it to trusted_proxies",
			"header", dropped, "remote", in.RemoteAddr)
	}
}

// peer returns the address that sent r, and whether it is a trusted proxy.
func (p *Proxy) peer(r *http.Request) (netip.Addr, bool) {
	addrPort, _ := netip.ParseAddrPort(r.RemoteAddr)
	addr := addrPort.Addr().Unmap().WithZone("")
	return addr, slices.ContainsFunc(p.config.trusted, func(n netip.Prefix) bool { return n.Contains(addr) })
}

// notInherited lists the client's headers that are not copied to the proxy's own requests, such as
// lookups, because they describe one request rather than its sender.
var notInherited = []string{
	"Accept-Encoding", "Connection", "Content-Digest", "Content-Encoding", "Content-Length",
	"Content-Md5", "Content-Type", "Digest", "Expect", idempotency.HeaderKey, "If-Match",
	"If-Modified-Since", "If-None-Match", "If-Range", "If-Unmodified-Since", "Keep-Alive", "Prefer",
	"Proxy-Authorization", "Range", "Te", "Trailer", "Upgrade", "X-Http-Method",
	"X-Http-Method-Override", "X-Idempotency-Key", "X-Method-Override",
}

// newSubrequest returns a GET request that the proxy sends on its own behalf, with the host and
// credentials of the client's request from. target is a path on the upstream, or a full URL.
func (p *Proxy) newSubrequest(ctx context.Context, from *http.Request, target string) (*http.Request, error) {
	onUpstream := strings.HasPrefix(target, "/")
	if onUpstream {
		target = p.config.upstream.Scheme + "://" + p.config.upstream.Host + target
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, target, nil)
	if err != nil {
		return nil, err
	}

	r.Header = from.Header.Clone()
	p.setForwarded(from, r.Header)
	if onUpstream {
		r.Host = cmp.Or(p.config.Upstream.Host, from.Host, r.Host)
	}

	for _, name := range notInherited {
		r.Header.Del(name)
	}
	r.Header.Set("Accept", "application/json")
	r.Header.Set("Cache-Control", "no-cache")
	return r, nil
}

// subrequestTimeout limits each request that the proxy makes on its own behalf, such as an outcome
// lookup, a forward-auth check or a download of JWT keys.
const subrequestTimeout = 5 * time.Second

// fetch sends a request that the proxy makes on its own behalf, such as a lookup, and reads the
// whole response. It does not follow redirects.
func (p *Proxy) fetch(r *http.Request) (status int, header http.Header, body []byte, err error) {
	ctx, cancel := context.WithTimeout(r.Context(), subrequestTimeout)
	defer cancel()

	resp, err := p.transport.RoundTrip(r.WithContext(ctx))
	if err != nil {
		return 0, nil, nil, err
	}
	defer func() { _ = resp.Body.Close() }()

	limit := max(p.config.Limits.ResponseBytes, 1<<20)
	body, err = io.ReadAll(io.LimitReader(resp.Body, int64(limit)+1))
	if len(body) > limit {
		err = fmt.Errorf("the response is larger than %d bytes", limit)
	}
	return resp.StatusCode, resp.Header, body, err
}

// locationOf returns the Location header of resp, resolved against the request's URL, or nil if it
// is missing or invalid.
func locationOf(resp *http.Response, request *url.URL) *url.URL {
	text := resp.Header.Get("Location")
	if text == "" {
		return nil
	}
	location, err := request.Parse(text)
	if err != nil {
		return nil
	}
	return location
}

// bufferPool saves ReverseProxy from allocating a buffer for each response.
type bufferPool struct{ pool sync.Pool }

type buffer = [32 << 10]byte

// Get implements httputil.BufferPool: it returns a 32 KiB buffer, reused if possible.
func (b *bufferPool) Get() []byte {
	if reused, ok := b.pool.Get().(*buffer); ok {
		return reused[:]
	}
	return new(buffer)[:]
}

// Put implements httputil.BufferPool: it makes a buffer from Get available for reuse.
func (b *bufferPool) Put(used []byte) { b.pool.Put((*buffer)(used)) }
