package region

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/idempotency"
	retryclient "github.com/retryproof/retryproof/idempotency/client"
	"github.com/retryproof/retryproof/internal/httppool"
	"github.com/retryproof/retryproof/patterns/deadline"
	"github.com/retryproof/retryproof/retrytype"
)

// HTTP headers set by [Router].
const (
	// HeaderRegion names the Region that produced a response.
	HeaderRegion = "Retryproof-Region"
	// headerForwarded names the Region that forwarded a request. Such a request is never forwarded
	// again: if the caller's home has changed meanwhile, it gets 503.
	headerForwarded = "Retryproof-Forwarded"
)

// Routing selects how to handle a request from a user or account whose home is another Region. This
// Region's handler never runs for such a request.
type Routing int

const (
	// Forward is the [Routing] that proxies a request to the home Region of the user or account
	// that sent it.
	Forward Routing = iota
	// Redirect is the [Routing] that responds with a 307 redirect to the caller's home Region.
	// Clients follow it with the same method, body and idempotency key. Browser scripts cannot read
	// the redirect target, so use Reject for web clients.
	Redirect
	// Reject is the [Routing] that responds with status 409 and the error code other-region. The
	// body's "home" field holds the URL in the caller's home Region to which the client should send
	// the request.
	Reject
)

// Config configures a [Router]. The zero value serves every request locally.
type Config struct {
	// Here is the name of this Region. If empty, responses have no Retryproof-Region header.
	Here string

	// Regions maps each Region, including this one, to its base URL. Forwarded requests carry the
	// client's credentials, so URLs must use https except on loopback. Defaults to none.
	Regions map[string]string

	// Address overrides Regions, for a list that changes at run time. It returns the base URL of a
	// Region, or "" for an unknown one, and must not block. Defaults to a lookup in Regions.
	Address func(name string) string

	// Home returns the Region that serves caller, a user or account. Use [Fence.Home]. Required
	// with Regions; otherwise this Region serves them all.
	Home func(ctx context.Context, caller string) (string, error)

	// Caller returns the ID of the request's authenticated user or account, like the function of
	// the same name in idempotency.Config. If it fails, the request goes to the local handler,
	// which is expected to reject it. Required with Regions.
	Caller func(*http.Request) (string, error)

	// Routing selects whether a request that belongs to another Region is forwarded, redirected or
	// rejected. Defaults to Forward.
	Routing Routing

	// Arrived returns a request's arrival time, which is forwarded to the home Region so that the
	// request's time limit there counts from that moment; see [deadline.Arrivals]. Defaults to the
	// current time.
	Arrived func(*http.Request) time.Time

	// Timeout limits a forwarded request, measured from its arrival. Defaults to 30 s.
	Timeout time.Duration

	// Transport sends the requests that are forwarded to other Regions. The default closes its idle
	// connections after a request times out.
	Transport http.RoundTripper

	// Clock is the time source. Defaults to clock.System().
	Clock clock.Clock
}

func (c Config) withDefaults() Config {
	c.Clock = cmp.Or(c.Clock, clock.System())
	if c.Arrived == nil {
		c.Arrived = func(*http.Request) time.Time { return c.Clock.Now() }
	}
	if c.Home == nil {
		c.Home = func(context.Context, string) (string, error) { return "", nil }
	}
	if c.Address == nil {
		regions := maps.Clone(c.Regions)
		c.Address = func(name string) string { return regions[name] }
	}
	if c.Caller == nil {
		c.Caller = func(*http.Request) (string, error) {
			return "", errors.New("region: Config.Caller is not set")
		}
	}

	if c.Transport == nil {
		c.Transport = httppool.DropIdleOnTimeout(httppool.NewTransport(256))
	}

	c.Timeout = cmp.Or(c.Timeout, 30*time.Second)
	return c
}

// Router routes each request to the home Region of the user or account that sent it. It is safe for
// concurrent use.
type Router struct {
	config  Config
	forward httputil.ReverseProxy
}

// New validates c and returns a Router.
func New(c Config) (*Router, error) {
	r := &Router{config: c.withDefaults()}
	var errs []error
	for name, address := range c.Regions { // order: every error is reported
		if _, err := retryclient.ParseRegion(address); err != nil {
			errs = append(errs, fmt.Errorf("region: %s: %w", name, err))
		}
	}

	if len(c.Regions) > 0 && r.config.Address(c.Here) == "" {
		errs = append(errs, fmt.Errorf("region: Config.Here is %q, which has no address in Config.Regions", c.Here))
	}
	if len(c.Regions) > 0 && (c.Caller == nil || c.Home == nil) {
		errs = append(errs, errors.New("region: Config.Caller and Config.Home are required when Config.Regions is set"))
	}
	if c.Timeout < 0 {
		errs = append(errs, fmt.Errorf("region: Timeout is %v, must not be negative", c.Timeout))
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}

	// The error log is discarded because the client already sees a truncated response.
	r.forward = httputil.ReverseProxy{
		Rewrite:      r.rewrite,
		ErrorHandler: forwardError,
		Transport:    r.config.Transport,
		ErrorLog:     log.New(io.Discard, "", 0),
	}
	return r, nil
}

// Handler calls next for requests from users or accounts whose home is this Region. Requests that
// belong to another Region are forwarded, redirected or rejected, according to Config.Routing.
func (r *Router) Handler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, in *http.Request) {
		if r.config.Here != "" {
			w.Header().Set(HeaderRegion, r.config.Here)
		}

		caller, err := r.config.Caller(in)
		if err != nil {
			next.ServeHTTP(w, in)
			return
		}

		home, err := r.config.Home(in.Context(), caller)
		switch {
		case err != nil:
			idempotency.ProblemOf(&retrytype.Error{
				Code:       retrytype.CodeUnavailable,
				RetryAfter: time.Second,
				Err:        err,
				Message:    "cannot determine the caller's home Region; this request did not run",
				Hint:       "retry with the same key",
			}).Write(w)

		case home == "" || home == r.config.Here:
			next.ServeHTTP(w, in.WithContext(WithCaller(in.Context(), caller)))
		default:
			r.routeToHome(w, in, home)
		}
	})
}

type tripKey struct{}

// trip holds the state of one request that is forwarded to another Region.
type trip struct {
	to *url.URL
	// connected is true once a connection to the home Region was obtained, so the request may have
	// run there. That holds even if the final error is a dial error, because http.Transport retries
	// a bodyless request that has an idempotency key and returns only the last error.
	connected atomic.Bool
}

// routeToHome handles a request whose caller belongs to the Region home. According to Config.Routing,
// it forwards the request there, or responds with its URL in that Region, as a redirect or an error.
func (r *Router) routeToHome(w http.ResponseWriter, in *http.Request, home string) {
	to, err := retryclient.ParseRegion(r.config.Address(home))
	if err != nil {
		writeProblem(
			w,
			retrytype.CodeUnavailable,
			"the caller's home Region "+strconv.Quote(home)+" has no valid address; this request did not run",
		)
		return
	}
	if r.config.Routing == Forward {
		r.forwardTo(w, in, to)
		return
	}

	p := idempotency.ProblemOf(retrytype.Reject(retrytype.CodeOtherRegion,
		"this request did not run: send it to Region "+home+" with the same idempotency key", nil))
	target := to.JoinPath(in.URL.EscapedPath())
	target.RawQuery = in.URL.RawQuery
	p.Home = target.String()
	if r.config.Routing == Redirect {
		p.Status = http.StatusTemporaryRedirect
		w.Header().Set("Location", p.Home)
	}
	p.Write(w)
}

// forwardTo proxies a request to the Region at the URL to, within Config.Timeout of its arrival. A
// request that was already forwarded once is rejected, so that it cannot loop.
func (r *Router) forwardTo(w http.ResponseWriter, in *http.Request, to *url.URL) {
	if in.Header.Get(headerForwarded) != "" {
		// The client gets a retryable error rather than a redirect. When requests are forwarded,
		// clients know only one address and could not follow a redirect.
		writeProblem(w, retrytype.CodeUnavailable,
			"forwarded to a Region that is not, or no longer, the caller's home; this request did not run")
		return
	}

	// rewrite reads the destination from the context. forwardError reads whether a connection was
	// made, because without one the request certainly did not run.
	target := &trip{to: to}
	ctx := context.WithValue(in.Context(), tripKey{}, target)
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { target.connected.Store(true) },
	})

	until := r.config.Arrived(in).Add(r.config.Timeout)
	ctx, cancel := r.config.Clock.WithTimeout(ctx, until.Sub(r.config.Clock.Now()))
	defer cancel()

	w.Header().Del(HeaderRegion) // set by the home Region
	r.forward.ServeHTTP(w, in.WithContext(ctx))
}

// rewrite builds the request that is forwarded to the caller's home Region. It drops the browser's
// Origin, Referer and Sec-Fetch headers, which apply only to this Region.
func (r *Router) rewrite(p *httputil.ProxyRequest) {
	target, _ := p.In.Context().Value(tripKey{}).(*trip)
	p.SetURL(target.to)
	p.Out.Header["X-Forwarded-For"] = p.In.Header["X-Forwarded-For"]
	p.SetXForwarded()
	for _, name := range []string{
		"Origin",
		"Referer",
		"Sec-Fetch-Dest",
		"Sec-Fetch-Mode",
		"Sec-Fetch-Site",
		"Sec-Fetch-User",
	} {
		p.Out.Header.Del(name)
	}

	p.Out.Header.Set(headerForwarded, r.config.Here)

	// Overwrite any client value, because the home Region trusts timestamps from this one.
	arrived := r.config.Arrived(p.In)
	p.Out.Header.Set(deadline.HeaderRequestStart, fmt.Sprintf("t=%d", arrived.UnixMicro()))
}

// forwardError writes the error for a request that got no response from the home Region.
func forwardError(w http.ResponseWriter, out *http.Request, err error) {
	var dial *net.OpError
	target, _ := out.Context().Value(tripKey{}).(*trip)
	if errors.As(err, &dial) && dial.Op == "dial" && !target.connected.Load() {
		writeProblem(
			w,
			retrytype.CodeUnavailable,
			"the caller's home Region cannot be reached; this request did not run",
		)
		return
	}

	writeProblem(
		w,
		retrytype.CodeUnknown,
		"no response from the caller's home Region; retry with the same key",
	)
}

func writeProblem(w http.ResponseWriter, code retrytype.Code, why string) {
	idempotency.ProblemOf(&retrytype.Error{Code: code, Message: why}).Write(w)
}
