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

// finalAt returns the earliest time at which work may use its last allowed call, a [FinalCall], as a
// probe. The pause is twice the length of the outage so far, within the limits of finalPause. That is
// longer than for other probes, so work that has calls to spare probes first.
func (d *doubts) finalAt() time.Time {
	outage := d.lastAt.Sub(d.firstAt)
	return d.lastAt.Add(min(max(2*outage, finalPause.Min), finalPause.Max))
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
// neither. Only a call that cannot simply be repeated is limited; see [Stake].
//
// A destination's breaker at first limits only the tenants that have had such a call. It limits all
// tenants once the failures are widespread.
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
	for _, h := range []*health{dest, own} {
		// The destination goes first, because isPromising reads the tenant's count of such calls, which
		// must not include this one yet.
		h.breaker.doubts.add(r, l.isPromising(c, h), now)
	}
}
