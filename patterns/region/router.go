package region

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/idempotency"
	retryclient "github.com/retryproof/retryproof/idempotency/client"
	"github.com/retryproof/retryproof/patterns/deadline"
)

// Headers of this package.
const (
	// HeaderRegion is in every answer: the Region that gave it.
	HeaderRegion = "Retryproof-Region"
	// HeaderForwarded is in a forwarded request: the Region that forwarded it. One that has it is not
	// forwarded again.
	HeaderForwarded = "Retryproof-Forwarded"
)

// Routing says what becomes of a request whose caller is at home in another Region. Nothing runs here.
type Routing int

const (
	// Forward asks the home Region and answers with its answer.
	Forward Routing = iota
	// Redirect answers 307 with the address there, which clients follow with the same method, body and key.
	// A browser's page is not shown where it leads: use Refuse for pages.
	Redirect
	// Reject answers 409 with the code other-region, and its address there as home.
	Reject
)

// Config says who is at home where. The zero value has one Region, this one.
type Config struct {
	// Here is the name of this Region. Defaults to none: answers do not name one.
	Here string
	// Regions are the addresses of all Regions by their names, this one's too: https://…, or http://… on
	// this machine, since credentials go there. Defaults to none.
	Regions map[string]string
	// Homes says where callers are at home. Defaults to everywhere.
	Homes Homes
	// Home is asked instead of Homes when callers move: a Fence's Home. Defaults to Homes.Of.
	Home func(ctx context.Context, caller string) (string, error)
	// Caller says who asks, as in idempotency.Config. A request without a caller is served here, as is one
	// whose Caller fails: the handler refuses it. Required with Regions. Defaults to nobody.
	Caller func(*http.Request) (string, error)
	// Routing says what becomes of others' requests. Defaults to Forward.
	Routing Routing
	// Arrived is when a request arrived, from a deadline.Arrivals; the home Region is told. Defaults to now.
	Arrived func(*http.Request) time.Time
	// Timeout is how long after its arrival a forwarded request may wait for its answer. Defaults to 30 s.
	Timeout time.Duration
	// Transport sends what is forwarded. Defaults to http.DefaultTransport.
	Transport http.RoundTripper
	// Clock is the time. Defaults to clock.System().
	Clock clock.Clock
}

func (c Config) withDefaults() Config {
	c.Clock = cmp.Or(c.Clock, clock.System())
	if c.Arrived == nil {
		c.Arrived = func(*http.Request) time.Time { return c.Clock.Now() }
	}
	if c.Home == nil {
		homes := c.Homes
		c.Home = func(_ context.Context, caller string) (string, error) { return homes.Of(caller), nil }
	}
	if c.Caller == nil {
		c.Caller = func(*http.Request) (string, error) { return "", errors.New("region: there are no callers") }
	}
	c.Timeout = cmp.Or(c.Timeout, 30*time.Second)
	return c
}

// Router brings requests to their callers' home Regions. Safe for concurrent use.
type Router struct {
	config  Config
	regions map[string]*url.URL
	forward httputil.ReverseProxy
}

// New returns a router, or everything that is wrong with the configuration.
func New(c Config) (*Router, error) {
	r := &Router{config: c.withDefaults(), regions: map[string]*url.URL{}}
	var errs []error
	for name, address := range c.Regions { // order: the errors are few
		u, err := retryclient.ParseRegion(address)
		if err != nil {
			errs = append(errs, fmt.Errorf("region: %s: %w", name, err))
		}
		r.regions[name] = u
	}
	known := func(what, name string) {
		if r.regions[name] == nil {
			errs = append(errs, fmt.Errorf("region: %s names %q, which has no address in Regions", what, name))
		}
	}
	for _, name := range c.Homes.Regions {
		known("Homes", name)
	}
	for _, name := range c.Homes.Table { // order: the errors are few
		known("Homes", name)
	}
	if len(c.Regions) > 0 {
		if known("Here", c.Here); c.Caller == nil {
			errs = append(errs, errors.New("region: Regions without Caller: nobody would be at home in another one"))
		}
	}
	if c.Timeout < 0 {
		errs = append(errs, fmt.Errorf("region: Timeout is %v, must not be negative", c.Timeout))
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	// An answer that is cut on its way is cut for the client, too: that is all there is to say.
	r.forward = httputil.ReverseProxy{Rewrite: r.rewrite, ErrorHandler: forwardError, Transport: c.Transport, ErrorLog: log.New(io.Discard, "", 0)}
	return r, nil
}

// Handler serves callers who are at home here, and brings the others' requests to their homes.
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
			idempotency.ProblemOf(&retryproof.Error{Code: retryproof.CodeUnavailable, RetryAfter: time.Second, Err: err,
				Message: "the caller's home Region is not known now; this request did not run", Hint: "keep the key and send it again"}).Write(w)
		case home == "" || home == r.config.Here:
			next.ServeHTTP(w, in.WithContext(WithCaller(in.Context(), caller)))
		default:
			r.routeToHome(w, in, home)
		}
	})
}

type tripKey struct{}

// trip is a request's way to its home Region.
type trip struct {
	to *url.URL
	// connected says that there was a connection, so that the request may have run. http.Transport sends one with
	// a key and without a body again by itself, and then shows the error of the last try only.
	connected atomic.Bool
}

func (r *Router) routeToHome(w http.ResponseWriter, in *http.Request, home string) {
	to := r.regions[home]
	if to == nil {
		writeProblem(w, retryproof.CodeUnavailable, "the caller's home is the Region "+strconv.Quote(home)+", which has no address here; this request did not run")
		return
	}
	if r.config.Routing == Forward && in.Header.Get(HeaderForwarded) == "" {
		until := r.config.Arrived(in).Add(r.config.Timeout)
		target := &trip{to: to}
		ctx := httptrace.WithClientTrace(context.WithValue(in.Context(), tripKey{}, target), &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { target.connected.Store(true) }})
		ctx, cancel := r.config.Clock.WithTimeout(ctx, until.Sub(r.config.Clock.Now()))
		defer cancel()
		w.Header().Del(HeaderRegion) // the other's comes with its answer
		r.forward.ServeHTTP(w, in.WithContext(ctx))
		return
	}
	p := idempotency.ProblemOf(retryproof.Reject(retryproof.CodeOtherRegion, "this request did not run: send it to "+home+" with the same key", nil))
	target := to.JoinPath(in.URL.EscapedPath())
	target.RawQuery = in.URL.RawQuery
	if p.Home = target.String(); r.config.Routing == Redirect {
		p.Status = http.StatusTemporaryRedirect
		w.Header().Set("Location", p.Home)
	}
	p.Write(w)
}

// rewrite makes the request that the home Region gets. What a browser says of its page was for this one.
func (r *Router) rewrite(p *httputil.ProxyRequest) {
	target, _ := p.In.Context().Value(tripKey{}).(*trip)
	p.SetURL(target.to)
	p.Out.Header["X-Forwarded-For"] = p.In.Header["X-Forwarded-For"]
	p.SetXForwarded()
	for _, name := range []string{"Origin", "Referer", "Sec-Fetch-Dest", "Sec-Fetch-Mode", "Sec-Fetch-Site", "Sec-Fetch-User"} {
		p.Out.Header.Del(name)
	}
	p.Out.Header.Set(HeaderForwarded, r.config.Here)
	p.Out.Header.Set(deadline.HeaderRequestStart, // the client's own would count as this Region's word
		fmt.Sprintf("t=%d", r.config.Arrived(p.In).UnixMicro()))
}

// forwardError answers when the home Region did not.
func forwardError(w http.ResponseWriter, out *http.Request, err error) {
	var dial *net.OpError
	target, _ := out.Context().Value(tripKey{}).(*trip)
	if errors.As(err, &dial) && dial.Op == "dial" && !target.connected.Load() {
		writeProblem(w, retryproof.CodeUnavailable, "the caller's home Region cannot be reached; this request did not run")
		return
	}
	writeProblem(w, retryproof.CodeUnknown, "the answer of the caller's home Region was lost; keep the key and send the request again")
}

func writeProblem(w http.ResponseWriter, code retryproof.Code, why string) {
	idempotency.ProblemOf(&retryproof.Error{Code: code, Message: why}).Write(w)
}
