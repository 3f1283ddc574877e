package engine

import (
	"maps"
	"sync"
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
)

// lastCalls decides when work may use its last calls: the final one of Repeat.Calls, and those that
// settled searches allow. In an outage in which calls return plain errors, all waiting work would
// otherwise use up its calls and need an operator. So these are made only while the provider is
// succeeding or, if no new work shows whether it is, as a single probe.
type lastCalls struct {
	mu           sync.Mutex
	succeededAt  time.Time // when the latest successful call began
	failedAt     time.Time // when the latest failed call ended
	failing      bool      // the latest call has failed
	failedProbes int       // since the latest success
	running      int

	usedAt time.Time // guarded by lastCallsByDestination.mu
}

// lastCallsByDestination keeps one destination's successes from spending the last calls of another.
type lastCallsByDestination struct {
	mu      sync.Mutex
	known   map[string]*lastCalls
	sweptAt time.Time
}

// of returns the state of the destination of g.
func (d *lastCallsByDestination) of(g *Guard, now time.Time) *lastCalls {
	if g.Repeat.Calls == 0 && g.SearchLag == 0 { // it has no last call, so nothing needs to be kept
		return new(lastCalls)
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	if d.known == nil {
		d.known = map[string]*lastCalls{}
	}
	if now.Sub(d.sweptAt) > time.Minute {
		maps.DeleteFunc(d.known, func(_ string, l *lastCalls) bool { return now.Sub(l.usedAt) > finalPause.Max })
		d.sweptAt = now
	}

	l := d.known[g.Destination]
	if l == nil {
		l = new(lastCalls)
		d.known[g.Destination] = l
	}
	l.usedAt = now
	return l
}

// probePause is the time between a failure and the next probe. Each failed probe uses up a call of
// one operation.
var probePause = backoff.Doubling{Min: 30 * time.Second, Max: 10 * time.Minute}

// finalPause is probePause for the final call that searches allow. It is longer, so that the probes
// come from work that has a call to spare, for as long as there is any.
var finalPause = backoff.Doubling{Min: 2 * time.Minute, Max: time.Hour}

// grantPause returns the pause before a probe by work that has had this many grants from searches.
func grantPause(grants int) backoff.Doubling {
	if grants >= maxSearchGrants {
		return finalPause
	}
	return probePause
}

// successLasts is how long a success shows that the provider is healthy.
const successLasts = time.Minute

// allows reports whether work whose first call began at firstAt may make a last one.
func (l *lastCalls) allows(firstAt, now time.Time, pause backoff.Doubling) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.succeeding(firstAt, now) || l.mayProbe(firstAt, now, pause)
}

// succeeding reports whether the provider has recently handled a call that began after firstAt. An
// earlier success does not count, because the outage may have begun just after it.
func (l *lastCalls) succeeding(firstAt, now time.Time) bool {
	return !l.failing && l.succeededAt.Sub(firstAt) > time.Second && now.Sub(l.succeededAt) < successLasts
}

// mayProbe reports whether a last call may be spent to test a provider that is not known to be
// healthy. Such probes run one at a time, and back off.
func (l *lastCalls) mayProbe(firstAt, now time.Time, pause backoff.Doubling) bool {
	if l.running > 0 || now.Sub(firstAt) < probePause.Min {
		return false
	}
	return now.Sub(l.failedAt) >= pause.After(l.failedProbes+1)
}

// begin is like allows, but counts the call as running until end is called.
func (l *lastCalls) begin(firstAt, now time.Time, pause backoff.Doubling) (end func(), ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	probe := !l.succeeding(firstAt, now)
	if probe && !l.mayProbe(firstAt, now, pause) {
		return nil, false
	}

	l.running++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()

		l.running--
		if probe && l.failing {
			l.failedProbes++
		}
	}, true
}

func (l *lastCalls) succeeded(began time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.succeededAt = began
	l.failing = false
	l.failedProbes = 0
}

func (l *lastCalls) failed(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failedAt, l.failing = now, true
}
