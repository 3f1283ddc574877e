package scheduler

// This file holds the part of the circuit breaker that protects work with a limited number of calls.

import (
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
)

// A Stake is what an attempt loses if its call ends in doubt.
type Stake int

// The values of [Stake].
const (
	// NoStake is that of a lookup, or of a call that can simply be made again.
	NoStake Stake = iota

	// FirstCall may be the only call of its work. The attempt waits for the breaker.
	FirstCall

	// ExtraCall is one of a few further calls. The attempt has other things to do, so it starts even if
	// the breaker withholds the call; see Item.MayCallExtra.
	ExtraCall

	// FinalCall is the last ExtraCall.
	FinalCall
)

// The pauses between probes that have a stake.
var (
	stakePause = backoff.Doubling{Min: 3 * time.Second, Max: 5 * time.Minute}
	finalPause = backoff.Doubling{Min: 2 * time.Minute, Max: time.Hour}
)

// doubts are the calls that have lost their stake since the latest success.
type doubts struct {
	count           int
	flows           witnesses
	firstAt, lastAt time.Time
	newSince        time.Time // as in [breaker]

	// Promising probes back off separately, so that a backlog of bad items does not delay new work.
	probes, promisingProbes int
}

func (d *doubts) isOpen() bool { return d.count >= breakAfter }

// add counts a call that has ended with an unknown outcome and cannot simply be repeated. If the
// call was a probe of an open breaker, that lengthens the pause before the next. promising reports
// that it was a probe with new work, which has its own backoff; see [load.isPromising].
func (d *doubts) add(r report, promising bool, now time.Time) {
	if now.Sub(d.lastAt) > 2*finalPause.Max { // this is another outage
		*d = doubts{firstAt: now}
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

// finalAt returns the time of the next [FinalCall]. It is later than that of other probes, so that those
// come from work that has a call to spare, for as long as there is any.
func (d *doubts) finalAt() time.Time {
	outage := d.lastAt.Sub(d.firstAt)
	return d.lastAt.Add(min(max(2*outage, finalPause.Min), finalPause.Max))
}

// isPromising reports whether c may succeed where the calls of h, a tenant or a destination, have
// ended with unknown outcomes. c must be new work that has arrived since. If several tenants are
// failing at h, c must also come from one that is not.
func (l *load) isPromising(c candidate, h *health) bool {
	d := &h.breaker.doubts
	if c.retry || !c.due.After(d.newSince) {
		return false
	}
	return !d.flows.several() || l.flows[c.flow].breaker.doubts.count == 0
}

// rationedBy returns the states of c's tenant and of its destination, as far as they limit c to
// occasional probes because too many calls have ended with unknown outcomes. That applies only to a
// call that cannot simply be repeated; see [Stake]. The failing tenants of a destination share its
// probes. The others join them once the failures are widespread.
func (l *load) rationedBy(c candidate) (by []*health) {
	if c.stake == NoStake {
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
// [Stake]). That is now, unless recent such calls of its tenant or destination have ended with
// unknown outcomes.
func (l *load) stakeAt(c candidate, now time.Time) time.Time {
	at := now
	by := l.rationedBy(c)
	if dest := l.destinations[c.destination]; c.stake == FinalCall && dest.breaker.doubts.count > 0 {
		at = dest.breaker.doubts.finalAt()
		by = append(by, dest)
	}

	for _, h := range by {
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
	for _, h := range []*health{dest, own} { // isPromising must not see this failure in own
		h.breaker.doubts.add(r, l.isPromising(c, h), now)
	}
}
