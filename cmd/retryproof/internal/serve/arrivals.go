package serve

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/server"
	"github.com/retryproof/retryproof/patterns/deadline"
)

// arrivalFlags configure arrival timestamps set by a load balancer.
type arrivalFlags struct {
	TrustedProxies []string      `name:"trusted-proxies" help:"Proxies whose arrival timestamps are trusted, such as 10.0.0.0/8. By default a request's deadline starts when this server accepts it." placeholder:"CIDR"`
	ArrivalHeader  string        `name:"arrival-header" help:"Header that carries the arrival timestamp: X-Request-Start (nginx: t=$${msec}), X-Amzn-Trace-Id (AWS), or another with the same format." placeholder:"NAME"`
	MaxWait        time.Duration `name:"max-wait" help:"Reject requests whose arrival timestamp is older than this. With 0, only --deadline applies." default:"0"`
}

// openArrivals enables arrival timestamps if trusted proxies are configured.
func (s *service) openArrivals(context.Context) error {
	f := s.flags
	if len(f.TrustedProxies) == 0 && f.ArrivalHeader == "" {
		if f.MaxWait != 0 {
			return cli.Misusef("--max-wait requires --trusted-proxies and --arrival-header to measure how long a request waited")
		}
		return nil
	}

	c := deadline.Config{ClockSkew: f.Margin, Observe: s.countArrival}
	for _, text := range f.TrustedProxies {
		prefix, err := server.ParseNetwork(text)
		if err != nil {
			return cli.Misusef("--trusted-proxies %w", err)
		}
		c.TrustedProxies = append(c.TrustedProxies, prefix)
	}

	for name := range strings.SplitSeq(f.ArrivalHeader, ",") {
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

func (s *service) countArrival(o deadline.Observation) {
	s.metrics.Add("retryproof_arrivals_total", 1, "result", o.What)
}

// shed wraps next with middleware that reads arrival timestamps and rejects stale requests.
func (s *service) shed(next http.Handler) (http.Handler, error) {
	if s.arrivals == nil {
		return next, nil
	}
	if s.flags.MaxWait > 0 {
		g, err := deadline.NewGate(deadline.GateConfig{
			MaxWait: s.flags.MaxWait,
			Arrived: s.arrivals.Arrived,
			Observe: s.countArrival,
		})
		if err != nil {
			return nil, cli.Misuse(cli.InFlags(err))
		}
		next = g.Handler(next)
	}

	return s.arrivals.Handler(next), nil
}
