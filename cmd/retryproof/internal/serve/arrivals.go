package serve

import (
	"context"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/patterns/deadline"
)

// arrivalFlags say whose arrival stamps count.
type arrivalFlags struct {
	TrustedProxies []string      `name:"trusted-proxies" help:"Addresses of the proxies whose arrival stamps count, such as 10.0.0.0/8. Without them a request arrives when it is accepted." placeholder:"CIDR"`
	StampHeader    string        `name:"stamp-header" help:"The header in which they stamp: X-Request-Start (nginx: t=$${msec}), X-Amzn-Trace-Id (AWS), or another with such a value." placeholder:"NAME"`
	MaxWait        time.Duration `name:"max-wait" help:"How long a request may have waited since its stamp before it is refused, in ms, s, m, h or d; 0 leaves it to --deadline." default:"0"`
}

// openArrivals reads the stamps, if there are proxies.
func (s *site) openArrivals(context.Context) error {
	f := s.flags
	if len(f.TrustedProxies) == 0 && f.StampHeader == "" {
		if f.MaxWait != 0 {
			return cli.Misusef("--max-wait needs --trusted-proxies and --stamp-header: without stamps nobody knows how long a request waited")
		}
		return nil
	}
	c := deadline.Config{ClockSkew: f.Margin, Observe: s.countArrival}
	for _, text := range f.TrustedProxies {
		prefix, err := netip.ParsePrefix(text)
		if err != nil {
			addr, addrErr := netip.ParseAddr(text)
			if addrErr != nil {
				return cli.Misusef("--trusted-proxies %q is neither an address nor a network like 10.0.0.0/8", text)
			}
			prefix = netip.PrefixFrom(addr, addr.BitLen())
		}
		c.TrustedProxies = append(c.TrustedProxies, prefix)
	}
	for name := range strings.SplitSeq(f.StampHeader, ",") {
		if name = strings.TrimSpace(name); name != "" {
			c.Headers = append(c.Headers, deadline.Header{Name: name})
		}
	}
	a, err := deadline.New(c)
	if err != nil {
		return cli.Misuse(cli.InFlags(err))
	}
	s.arrivals, s.deps.Arrived = a, a.Arrived
	return nil
}

func (s *site) countArrival(o deadline.Observation) {
	s.metrics.Add("retryproof_arrivals_total", 1, "result", o.What)
}

// shed puts the stamps' reader, and a gate for what waited too long, before the API.
func (s *site) shed(next http.Handler) (http.Handler, error) {
	if s.arrivals == nil {
		return next, nil
	}
	if s.flags.MaxWait > 0 {
		g, err := deadline.NewGate(deadline.GateConfig{MaxWait: s.flags.MaxWait, Arrived: s.arrivals.Arrived, Observe: s.countArrival})
		if err != nil {
			return nil, cli.Misuse(cli.InFlags(err))
		}
		next = g.Handler(next)
	}
	return s.arrivals.Handler(next), nil
}
