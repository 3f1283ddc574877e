package sim

import (
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"github.com/retryproof/retryproof/patterns/deadline"
)

// The load balancer stamps each request with its arrival time, using its own clock, and may then
// queue it. Faults corrupt the stamp or add one supplied by the client.

// balancerAddress is the simulated load balancer's address. It is inside trustedNetworks, so
// servers trust the arrival times that it adds to requests.
const balancerAddress = "10.0.0.1:443"

var trustedNetworks = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}

// Arrivals returns a function that reports when a request reached the load balancer, as seen by p.
func (w *World) Arrivals(p *Process) (func(*http.Request) time.Time, error) {
	a, err := deadline.New(deadline.Config{
		TrustedProxies: trustedNetworks,
		Headers:        []deadline.Header{{Name: deadline.HeaderRequestStart}},
		Clock:          p.Clock(),
		Observe: func(o deadline.Observation) {
			switch o.What {
			case deadline.ObservedMissing, deadline.ObservedUntrusted, deadline.ObservedFuture, deadline.ObservedMalformed:
				w.counts.StampsIgnored++
			}
		},
	})
	if err != nil {
		return nil, err
	}
	return a.Arrived, nil
}

func stampOf(at time.Time) string { return fmt.Sprintf("t=%d.%06d", at.Unix(), at.Nanosecond()/1000) }

// stamp marks request m as forwarded by the load balancer: it sets the remote address and the
// arrival time header. It may inject a fault that corrupts either one.
func (w *World) stamp(m *Message) {
	now := w.balancer.clockNow()
	m.remote, m.stamps = balancerAddress, []string{stampOf(now)}
	if w.chance(w.chaos.Stamp) {
		w.corruptStamp(m, now)
	}
}

// corruptStamp spoils the arrival time that the load balancer has put on m. It makes the time
// malformed, far in the future, missing or untrusted, or puts a forged one before it.
func (w *World) corruptStamp(m *Message, now time.Time) {
	by := w.extent(20 * time.Second)
	corrupt := pick(w,
		func() { m.stamps = []string{"t=yesterday"} },
		func() { m.stamps = []string{stampOf(now.Add(time.Hour + by))} },
		func() { m.stamps = nil },
		func() { m.remote = "203.0.113.9:1024" },
		// The client sent a stamp too.
		func() { m.stamps = []string{stampOf(now.Add(-by)) + ", " + m.stamps[0]} },
		func() { m.stamps = []string{stampOf(now.Add(by)), m.stamps[0]} },
	)
	corrupt()
	w.record("lb", "stamp", "corrupted", m.Label)
}

// queued returns a random duration, possibly 0, for which a request waits in the load balancer's
// queue.
func (w *World) queued(label string) time.Duration {
	if !w.chance(w.chaos.Queue) {
		return 0
	}
	w.counts.Queued++
	wait := w.extent(w.chaos.MaxQueue)
	w.record("lb", "queue", wait.String(), label)
	return wait
}
