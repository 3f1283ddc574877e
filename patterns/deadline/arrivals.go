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

// Config says whose stamps are believed. The zero value believes nobody: every
// request arrives when it is accepted.
type Config struct {
	// TrustedProxies are the addresses of the proxies whose stamps count: of the
	// other end of the connection (Request.RemoteAddr), never of a header. An IPv4
	// address inside an IPv6 one is compared as IPv4; a Unix socket has none and is not
	// trusted. Defaults to none.
	TrustedProxies []netip.Prefix
	// Headers are the headers that these proxies write, and no others: a header that
	// the proxy hands through is the client's. Required with TrustedProxies.
	// Defaults to none.
	Headers []Header
	// ClockSkew is how far a proxy's clock may be ahead of ours before its stamps are
	// counted as "future" and not as "ahead". It changes no arrival. Use the Margin
	// of the effect.Config. Defaults to 1 s.
	ClockSkew time.Duration
	// MaxAge is the age from which a stamp is counted as "old". It counts all the
	// same. Defaults to 1 h.
	MaxAge time.Duration
	// Clock is the time. Defaults to clock.System().
	Clock clock.Clock
	// Observe is told about the stamps of each request, for metrics; it must not
	// block. Defaults to nothing.
	Observe func(Observation)
}

// Header is a header with a stamp.
type Header struct {
	// Name is the header's.
	Name string
	// Parse reads one line of it. Defaults to ParseTraceID for X-Amzn-Trace-Id, which is
	// no list and keeps its commas, and to ParseRequestStart for any other, on each
	// member of a comma-separated list.
	Parse func(value string) (time.Time, error)
}

// Observation is something worth counting.
type Observation struct {
	// What is one of the Observed… constants.
	What string
	// Header is the one that was read; empty when there was none.
	Header string
	// Age is how long before the moment of asking the stamp, the arrival or the first
	// send was; negative when it is ahead.
	Age time.Duration
}

// What this package reports to the Observe functions. Each request has one of the
// first six; "malformed" comes once per unreadable value, beside the one that counts or alone.
const (
	ObservedUsed      = "used"      // the stamp is the arrival
	ObservedMissing   = "missing"   // a trusted proxy sent none of the headers
	ObservedUntrusted = "untrusted" // somebody else sent one; ignored
	ObservedAhead     = "ahead"     // up to Margin after accept; accept counts
	ObservedFuture    = "future"    // later than that; accept counts
	ObservedOld       = "old"       // more than MaxAge before accept; it counts
	ObservedMalformed = "malformed" // a value that cannot be read; ignored
	ObservedShed      = "shed"      // a Gate refused: waited longer than MaxWait
	ObservedExpired   = "expired"   // a Gate refused: first sent longer ago than Memory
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

// Validate returns everything that is wrong with the configuration at once.
func (c Config) Validate() error {
	c = c.withDefaults()
	var errs []error
	if c.ClockSkew < 0 || c.MaxAge < 0 {
		errs = append(errs, fmt.Errorf("deadline: Margin is %v and MaxAge %v, must not be negative", c.ClockSkew, c.MaxAge))
	}
	for _, p := range c.TrustedProxies {
		switch {
		case !p.IsValid():
			errs = append(errs, errors.New("deadline: TrustedProxies has an invalid prefix; use netip.MustParsePrefix(\"10.0.0.0/8\")"))
		case p.Addr().Is4In6():
			errs = append(errs, fmt.Errorf("deadline: TrustedProxies has %v: write it as IPv4, since addresses are compared so", p))
		}
	}
	if len(c.TrustedProxies) > 0 && len(c.Headers) == 0 {
		errs = append(errs, errors.New("deadline: TrustedProxies without Headers: name the headers that these proxies write, for example X-Request-Start"))
	}
	if len(c.Headers) > 0 && len(c.TrustedProxies) == 0 {
		errs = append(errs, errors.New("deadline: Headers without TrustedProxies: nobody's stamp would be believed; name the proxies"))
	}
	seen := map[string]bool{}
	for _, h := range c.Headers {
		if h.Name == "" {
			errs = append(errs, errors.New("deadline: Headers has one without a name"))
		}
		if seen[h.Name] {
			errs = append(errs, fmt.Errorf("deadline: Headers has %s twice", h.Name))
		}
		seen[h.Name] = true
	}
	return errors.Join(errs...)
}

// Arrivals says when requests arrived. Safe for concurrent use.
type Arrivals struct{ config Config }

// New returns the arrivals of a server, or everything that is wrong with the
// configuration.
func New(c Config) (*Arrivals, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	return &Arrivals{config: c.withDefaults()}, nil
}

type arrivalKey struct{ of *Arrivals }

// Handler takes the moment of accept and judges the request's stamps once, for
// everything inside of it. Make it the outermost handler: outside of a limiter that
// lets requests wait, and of anything that rewrites RemoteAddr.
func (a *Arrivals) Handler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		at := a.evaluate(r)
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), arrivalKey{a}, at)))
	})
}

// Arrived is when the request arrived, never later than now. Inside of Handler it is
// what that found; without it the moment of accept is the moment of this call. Use it
// as the Arrived of an idempotency.Config.
func (a *Arrivals) Arrived(r *http.Request) time.Time {
	if at, ok := r.Context().Value(arrivalKey{a}).(time.Time); ok {
		return at
	}
	return a.evaluate(r)
}

// evaluate follows the rule in the package's comment.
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

// earliest finds the earliest readable stamp and the header that it stands in.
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

// values are the stamps in one line, and how each is read.
func (h Header) values(line string) ([]string, func(string) (time.Time, error)) {
	switch {
	case h.Parse != nil:
		return []string{line}, h.Parse
	case h.Name == HeaderTraceID: // split, a client's Root with a comma in it would lose the Self before it
		return []string{line}, ParseTraceID
	}
	return strings.Split(line, ","), ParseRequestStart
}

// trusts judges the other end of the connection.
func (a *Arrivals) trusts(remote string) bool {
	peer, err := netip.ParseAddrPort(remote)
	if err != nil { // a Unix socket, or rewritten
		return false
	}
	addr := peer.Addr().Unmap().WithZone("")
	return slices.ContainsFunc(a.config.TrustedProxies, func(p netip.Prefix) bool { return p.Contains(addr) })
}
