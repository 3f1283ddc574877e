package scheduler

// This file holds the part of the circuit breaker that protects calls with a stake: first calls that
// cannot simply be repeated if they end in doubt.

import (
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
)

// stakePause is the pause between probes that have a stake.
var stakePause = backoff.Doubling{Min: 3 * time.Second, Max: 5 * time.Minute}

// keepDoubtsFor is how long an idle flow or destination keeps its [doubts].
const keepDoubtsFor = time.Hour

// doubts are the calls that have lost their stake since the latest success.
type doubts struct {
	count    int
	flows    witnesses
	lastAt   time.Time
	newSince time.Time // as in [breaker]

	// Promising probes back off separately, so that a backlog of bad items does not delay new work.
	probes, promisingProbes int
}

func (d *doubts) isOpen() bool { return d.count >= breakAfter }

// add counts a call that has ended with an unknown outcome and cannot simply be repeated. If the
// call was a probe of an open breaker, that lengthens the pause before the next. promising reports
// that it was a probe with new work, which has its own backoff; see [load.isPromising].
func (d *doubts) add(r report, promising bool, now time.Time) {
	if now.Sub(d.lastAt) > 2*keepDoubtsFor { // this is another outage
		*d = doubts{}
	}

	// The extra calls after empty searches do not wait for this breaker. If each counted as a probe, a
	// backlog of them would postpone the real probe again and again.
	if d.isOpen() && r.retry && !r.staked {
		return
	}

	// Calls that were already running are not probes.
	if d.isOpen() && r.began.After(d.lastAt) {
		d.probes++
		if promising {
			d.promisingProbes++
			d.newSince = r.due
		}
	}

	d.count++
	d.flows.add(r.flow, now)
	d.lastAt = now
	if d.count == breakAfter {
		d.newSince = now
	}
}

// probeAt returns the time of the next probe.
func (d *doubts) probeAt(promising bool) time.Time {
	if promising {
		return d.lastAt.Add(stakePause.After(d.promisingProbes + 1))
	}
	return d.lastAt.Add(stakePause.After(d.probes + 1))
}

// isPromising reports whether c is a good probe for h, a tenant or a destination whose recent calls
// have ended with unknown outcomes. c must be a first attempt that became due after the breaker opened,
// and after the work of any promising probe that has failed. If several tenants are failing at h, c
// must also come from a tenant that is not.
func (l *load) isPromising(c candidate, h *health) bool {
	d := &h.breaker.doubts
	if c.retry || !c.due.After(d.newSince) {
		return false
	}
	return !d.flows.several() || l.flows[c.flow].breaker.doubts.count == 0
}

// rationedBy returns the states whose breakers limit c to occasional probes, because too many calls
// have ended with unknown outcomes. The result has the state of c's tenant, of its destination, both or
// neither. Only a call that cannot simply be repeated is limited; see Queue.HasStake.
//
// A destination's breaker at first limits only the tenants that have had such a call. It limits all
// tenants once the failures are widespread.
func (l *load) rationedBy(c candidate) (by []*health) {
	if !c.staked {
		return nil
	}

	own, dest := l.flows[c.flow], l.destinations[c.destination]
	if own.breaker.doubts.isOpen() {
		by = append(by, own)
	}
	affected := own.breaker.doubts.count > 0 || dest.breaker.doubts.flows.widespread()
	if affected && dest.breaker.doubts.isOpen() {
		by = append(by, dest)
	}
	return by
}

// stakeAt returns the earliest time at which c may make a call that cannot simply be repeated (see
// Queue.HasStake). That is now, unless recent such calls of its tenant or destination have ended with
// unknown outcomes.
func (l *load) stakeAt(c candidate, now time.Time) time.Time {
	at := now
	for _, h := range l.rationedBy(c) {
		at = latest(at, h.breaker.doubts.probeAt(l.isPromising(c, h)))
		if h.staked > 0 { // one probe at a time; its end wakes the queue
			at = latest(at, now.Add(stakePause.Min))
		}
	}
	return at
}

// recordDoubt counts, for its tenant and its destination, a call that has ended with an unknown
// outcome and cannot simply be repeated.
func (l *load) recordDoubt(r report, now time.Time) {
	own, dest := l.track(r.flow)
	c := candidate{flow: r.flow, due: r.due, retry: r.retry}
	for _, h := range []*health{dest, own} {
		// The destination goes first, because isPromising reads the tenant's count of such calls, which
		// must not include this one yet.
		h.breaker.doubts.add(r, l.isPromising(c, h), now)
	}
}
