package deadline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/textproto"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// Config selects which proxy timestamps to trust. The zero value trusts none, so the arrival time
// of a request is the time at which this server accepted it.
type Config struct {
	// TrustedProxies lists the networks of the proxies whose timestamp headers are used as a
	// request's arrival time. They are matched against Request.RemoteAddr, never against a header.
	// IPv4-mapped IPv6 addresses are compared as IPv4. Unix sockets are never trusted. Defaults to
	// none.
	TrustedProxies []netip.Prefix

	// Headers lists the timestamp headers that the proxies set. Do not list a header that they
	// only pass through: the client controls its value. Required with TrustedProxies.
	Headers []Header

	// ClockSkew is how far a proxy's timestamp may be ahead of the local clock and still count as
	// normal skew ([ObservedAhead]) rather than a wrong clock ([ObservedFuture]). It only affects
	// metrics. Use the same value as in retryproof.Config. Defaults to 1 s.
	ClockSkew time.Duration

	// MaxAge is the age above which a proxy's timestamp is reported to Observe as "old", which
	// usually indicates a wrong proxy clock. The timestamp is still used as the arrival time.
	// Defaults to 1 h.
	MaxAge time.Duration

	// Clock is the time source. Defaults to clock.System().
	Clock clock.Clock

	// Observe receives, for metrics, whether each request's proxy timestamp was used and, if not,
	// why. It must not block. Optional.
	Observe func(Observation)
}

// Header describes an HTTP header that carries an arrival timestamp.
type Header struct {
	// Name is the case-insensitive header name.
	Name string
	// Parse parses one header line. The default understands [HeaderTraceID]. For any other
	// header, the default splits the line at commas and applies [ParseRequestStart] to each value.
	Parse func(value string) (time.Time, error)
}

// Observation describes, for metrics, how a request's timestamp header was treated or why a [Gate]
// rejected the request.
type Observation struct {
	// What is the result being reported, such as [ObservedUsed] (the proxy's timestamp became the
	// request's arrival time) or [ObservedShed] (the request was rejected after queueing too long).
	What string
	// Header names the HTTP request header whose timestamp was used, ignored or rejected, such as
	// X-Request-Start. It is empty if no header was involved (ObservedMissing and ObservedShed).
	Header string
	// Age is how old the proxy's timestamp was. For ObservedShed it is instead the time since the
	// request arrived, and for ObservedExpired the time since the client first sent it. It is
	// negative for a time in the future.
	Age time.Duration
}

// Values of [Observation.What]. [Arrivals] reports at most one value per request, plus one
// "malformed" for each timestamp that cannot be parsed. Only a [Gate] reports "shed" and "expired".
const (
	// ObservedUsed is reported when a trusted proxy's timestamp was used as the request's arrival
	// time.
	ObservedUsed = "used"
	// ObservedMissing is reported when a trusted proxy sent no timestamp header.
	ObservedMissing = "missing"
	// ObservedUntrusted is reported when a timestamp header was ignored because its sender is not a
	// trusted proxy.
	ObservedUntrusted = "untrusted"
	// ObservedAhead is reported when a proxy's timestamp was ignored because it is in the future by
	// at most Config.ClockSkew.
	ObservedAhead = "ahead"
	// ObservedFuture is reported when a proxy's timestamp was ignored because it is in the future
	// by more than Config.ClockSkew.
	ObservedFuture = "future"
	// ObservedOld is reported when a proxy's timestamp was used although it is older than
	// Config.MaxAge.
	ObservedOld = "old"
	// ObservedMalformed is reported when a request's timestamp header cannot be parsed.
	ObservedMalformed = "malformed"
	// ObservedShed is reported when a request was rejected after queueing for GateConfig.MaxWait.
	ObservedShed = "shed"
	// ObservedExpired is reported when a retry was rejected because its idempotency key may have
	// expired.
	ObservedExpired = "expired"
)

func (c Config) withDefaults() Config {
	c.ClockSkew = cmp.Or(c.ClockSkew, time.Second)
	c.MaxAge = cmp.Or(c.MaxAge, time.Hour)
	c.Clock = cmp.Or(c.Clock, clock.System())
	if c.Observe == nil {
		c.Observe = func(Observation) {}
	}

	c.TrustedProxies = slices.Clone(c.TrustedProxies)
	c.Headers = slices.Clone(c.Headers)
	for i := range c.Headers {
		c.Headers[i].Name = textproto.CanonicalMIMEHeaderKey(c.Headers[i].Name)
	}
	return c
}

// Validate reports all problems with the configuration.
func (c Config) Validate() error {
	c = c.withDefaults()
	var errs []error
	if c.ClockSkew < 0 || c.MaxAge < 0 {
		errs = append(errs, fmt.Errorf("deadline: ClockSkew (%v) and MaxAge (%v) must not be negative",
			c.ClockSkew, c.MaxAge))
	}

	for _, p := range c.TrustedProxies {
		switch {
		case !p.IsValid():
			errs = append(errs, errors.New(
				"deadline: TrustedProxies has a zero or invalid prefix; create it with netip.ParsePrefix"))
		case p.Addr().Is4In6():
			errs = append(errs, fmt.Errorf(
				"deadline: TrustedProxies has the IPv4-mapped prefix %v; write it as IPv4",
				p))
		}
	}

	if len(c.TrustedProxies) > 0 && len(c.Headers) == 0 {
		errs = append(errs, errors.New(
			"deadline: TrustedProxies is set, so Headers must list an arrival time header, such as X-Request-Start"))
	}
	if len(c.Headers) > 0 && len(c.TrustedProxies) == 0 {
		errs = append(errs, errors.New("deadline: TrustedProxies is required when Headers is set"))
	}

	seen := map[string]bool{}
	for _, h := range c.Headers {
		if h.Name == "" {
			errs = append(errs, errors.New("deadline: Header.Name is required"))
		}
		if seen[h.Name] {
			errs = append(errs, fmt.Errorf("deadline: header %s is listed twice in Headers", h.Name))
		}
		seen[h.Name] = true
	}
	return errors.Join(errs...)
}

// Arrivals determines when each HTTP request arrived, using the timestamp headers of trusted
// proxies. It is safe for concurrent use.
type Arrivals struct{ config Config }

// New validates c and returns an Arrivals.
func New(c Config) (*Arrivals, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	return &Arrivals{config: c.withDefaults()}, nil
}

type arrivalKey struct{ of *Arrivals }

// Handler computes the arrival time once and stores it in the request context. Make it the
// outermost middleware, ahead of any limiter that queues requests and anything that rewrites
// RemoteAddr.
func (a *Arrivals) Handler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		at := a.evaluate(r)
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), arrivalKey{a}, at)))
	})
}

// Arrived returns the arrival time of r, which is never in the future. If r has not passed through
// [Arrivals.Handler] and has no usable timestamp, that is the current time. Use this method as
// idempotency.Config.Arrived.
func (a *Arrivals) Arrived(r *http.Request) time.Time {
	if at, ok := r.Context().Value(arrivalKey{a}).(time.Time); ok {
		return at
	}
	return a.evaluate(r)
}

// evaluate returns the arrival time of r: the earliest valid timestamp from a trusted proxy, or the
// current time if there is none or it is in the future. It reports to Config.Observe whether a
// timestamp was used.
func (a *Arrivals) evaluate(r *http.Request) time.Time {
	accepted := a.config.Clock.Now()
	if !a.trusts(r.RemoteAddr) {
		for _, h := range a.config.Headers {
			if len(r.Header.Values(h.Name)) > 0 {
				a.config.Observe(Observation{What: ObservedUntrusted, Header: h.Name})
				break
			}
		}
		return accepted
	}

	stamp, header, malformed := a.earliest(r.Header)
	if header == "" {
		if !malformed {
			a.config.Observe(Observation{What: ObservedMissing})
		}
		return accepted
	}

	age := accepted.Sub(stamp)
	status := ObservedUsed
	switch {
	case age < -a.config.ClockSkew:
		status = ObservedFuture
	case age < 0:
		status = ObservedAhead
	case age > a.config.MaxAge:
		status = ObservedOld
	}

	a.config.Observe(Observation{What: status, Header: header, Age: age})
	if age < 0 {
		return accepted
	}
	return stamp
}

// earliest returns the earliest valid timestamp in the configured headers and the name of its
// header, which is empty if there is none. malformed is true if any value could not be parsed.
func (a *Arrivals) earliest(header http.Header) (stamp time.Time, in string, malformed bool) {
	for _, h := range a.config.Headers {
		for _, line := range header.Values(h.Name) {
			values, parse := h.values(line)
			for _, value := range values {
				switch at, err := parse(value); {
				case err != nil || at.IsZero():
					malformed = true
					a.config.Observe(Observation{What: ObservedMalformed, Header: h.Name})
				case in == "" || at.Before(stamp):
					stamp, in = at.UTC().Truncate(clock.Precision), h.Name
				}
			}
		}
	}
	return stamp, in, malformed
}

// values splits one header line into its timestamps, and returns them with the function that parses
// them.
func (h Header) values(line string) ([]string, func(string) (time.Time, error)) {
	switch {
	case h.Parse != nil:
		return []string{line}, h.Parse
	// A trace ID line is not split at commas. The load balancer's Self field must override the
	// client's Root field, and parseTraceID can apply that rule only if it sees the whole line.
	case h.Name == HeaderTraceID:
		return []string{line}, parseTraceID
	}
	return strings.Split(line, ","), ParseRequestStart
}

// trusts reports whether the peer address belongs to a trusted proxy.
func (a *Arrivals) trusts(remote string) bool {
	peer, err := netip.ParseAddrPort(remote)
	if err != nil { // a Unix socket, or an address rewritten by middleware
		return false
	}
	addr := peer.Addr().Unmap().WithZone("")
	return slices.ContainsFunc(a.config.TrustedProxies, func(p netip.Prefix) bool {
		return p.Contains(addr)
	})
}
