package random

import (
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// A view is everything that is known about a job at one moment.
type view struct {
	*job
	facts
	world  *world
	rows   []*row
	record admin.Request // what the console shows; zero if nothing
}

// observe returns a view of every job. It reads the records before the rows, so a finished record
// never comes without its rows.
func (w *world) observe() []view {
	console := w.console()
	records := map[*job]admin.Request{}
	check(console.EachOperation(background, func(record admin.Request) bool {
		scope := retrytype.Scope{Endpoint: record.Endpoint, Caller: record.Caller, Key: record.Key}
		j, ok := w.byScope.Load(startedAs{scope, record.Operation})
		if !ok {
			j, ok = w.byScope.Load(scope)
		}
		if ok {
			records[j.(*job)] = record
		}
		return true
	}))

	rowsOf := map[string][]*row{}
	for _, r := range w.readRows() {
		rowsOf[r.job] = append(rowsOf[r.job], r)
	}

	var views []view
	for _, j := range w.jobs() {
		record, listed := records[j]
		if listed {
			j.note(func(f *facts) { f.id = record.ID })
		}
		v := view{job: j, facts: j.seen(), world: w, rows: rowsOf[j.Job], record: record}
		if !listed && v.id != "" && w.has(ageing, neglect) {
			v.record, _ = console.Request(background, v.id) // a tombstone is not listed
		}
		views = append(views, v)
	}
	return views
}

// view returns a view of one job. It has a record only if the test has learned the job's ID.
func (w *world) view(j *job) view {
	v := view{job: j, facts: j.seen(), world: w}
	if v.id != "" {
		v.record, _ = w.console().Request(background, v.id) // it may not exist
	}
	v.rows = w.readRowsOf(j)
	return v
}

func (w *world) readRowsOf(j *job) []*row { return w.readRows(store.S(j.Job)) }

func (v view) values(kind string) []string {
	var values []string
	for _, r := range v.rows {
		if r.kind == kind {
			values = append(values, r.value)
		}
	}
	return values
}

func (v view) count(kind string) int { return len(v.values(kind)) }

// charged reports whether the provider has carried the job out.
func (v view) charged() bool { return len(v.effects) > 0 && !v.declined }

func (v view) isBooking(value string) bool {
	return slices.ContainsFunc(v.effects, func(e *effect) bool { return bookingOf(e.receipt) == value })
}

// allowedEffects returns how many effects the shop or an operator has accepted for the job. Even
// then, a copy needs a fault that kept the first reply from being stored in time.
func (v view) allowedEffects() int {
	if v.provider == nil {
		return 1
	}

	allowed := 1 + v.requestedCopies()
	if !v.hasReasonToBeUnknown() && !v.mayHaveStoredLate() {
		return allowed
	}
	if v.acceptsCopies() {
		allowed += v.provider.maxCalls - 1
	}
	return allowed + v.uncountedCalls()
}

// mayHaveStoredLate reports whether trouble with the database may have kept a call's reply from being
// stored before its lease ended.
func (v view) mayHaveStoredLate() bool {
	leaseLeft := 15 * time.Second
	if v.api != viaStart {
		// A request's lease is no longer than its timeout, and a slow claim may have used half of that.
		leaseLeft = min(leaseLeft, v.world.timeoutOf(v.job)/2)
	}
	return slices.ContainsFunc(v.calls, func(c call) bool {
		return c.by.hadTrouble(c.began.Add(leaseLeft), c.ended.Add(45*time.Second))
	})
}

// acceptsCopies reports whether Repeat allows a copy, and no search could show that it is needless.
func (v view) acceptsCopies() bool { return v.provider.maxCalls > 0 && !v.provider.searchable }

// uncountedCalls returns how many of the job's lost calls the library cannot know about. A backup
// shows that work was due, but not how many copies were made of it.
func (v view) uncountedCalls() int {
	deduplicated := v.provider.window > 0 && !v.world.has(addedKeys, shortWindow) && !v.world.wasDown()
	switch {
	case v.ranUnnoticed() && !deduplicated:
		return v.lostCalls
	case v.acceptsCopies():
		return max(0, v.lostCalls-1)
	}
	return 0
}

// ranUnnoticed reports whether the job, or one that started it, was called before the time that the
// backup has for it, and no check finds that call. The backup is the same as if nothing had happened.
func (v view) ranUnnoticed() bool {
	for j := v.job; j != nil; j = j.parent {
		if j.seen().calledEarly && !v.world.rebuildable(j) {
			return v.lostCalls > 0
		}
	}
	return false
}

// endedUnaware reports whether such a job was then canceled, expired or never started again.
func (v view) endedUnaware() bool {
	accepted := slices.DeleteFunc(slices.Clone(v.calls), func(c call) bool { return c.result == callRejected })
	return v.ranUnnoticed() && len(accepted) == v.lostCalls && v.record.State != retrytype.StateSucceeded
}

// reopenedUnnoticed reports whether the database has lost an operator's "call again" of a failure. The
// failure is then listed again, and nothing shows that call.
func (v view) reopenedUnnoticed() bool { return v.reopened && v.record.State == retrytype.StateFailed }

// excused reports whether the database has lost every trace of the job, and no check can find one.
// A retry of it is a new request.
func (v view) excused() bool {
	root := v.root()
	if !root.seen().vanished || v.world.rebuildable(root) {
		return false
	}

	// If no provider has heard of it or of its follow-ups, nothing is left that a retry could repeat.
	return slices.ContainsFunc(v.world.jobs(), func(j *job) bool { return j.root() == root && v.world.hasLostCall(j) })
}

// hasLostCall reports whether j had a call when the database lost commits. A call that came just
// afterwards counts only if its process has died, because that process stores the record again.
func (w *world) hasLostCall(j *job) bool {
	seen := j.seen()
	_, died := w.interrupted.Load(seen.id)
	return seen.calledBeforeLoss || seen.claimedBeforeLoss && len(seen.calls) > 0 && died
}

// handledKinds returns the kinds of rows that the subscribers write for the job's events.
func (v view) handledKinds() []string {
	kinds := []string{shipping, auditing + " " + placed}
	if v.isTaxed() {
		kinds = append(kinds, auditing+" "+taxed)
	}
	return kinds
}

func (v view) eventsHandled() bool {
	return !slices.ContainsFunc(v.handledKinds(), func(kind string) bool {
		owed := v.count(published)
		if kind == auditing+" "+taxed {
			owed -= v.count(unaudited)
		}
		return v.count(kind) < owed
	})
}

// hasReasonToBeUnknown reports whether an injected fault kept a call's outcome from being stored.
func (v view) hasReasonToBeUnknown() bool {
	_, interrupted := v.world.interrupted.Load(v.record.ID)

	// A copy may be sent before a loss is ruled out, or while a stalled process may be about to call. If it
	// is declined, that says nothing about the original.
	declinedCopy := v.declined && v.provider != nil && v.provider.maxCalls > 0
	if _, stalled := v.world.stalled.Load(v.record.ID); stalled && declinedCopy {
		return true
	}
	mayBeLost := v.doubted && (v.world.has(failover, restores) || declinedCopy)

	// After a real loss, the operator does not rule out the one that a later silence suggests.
	if v.record.Held && v.world.lookedRestored() && v.world.has(failover, restores) {
		return true
	}
	keptKey := v.lostSharedClaim() || v.stalledAcrossSwitchover()
	unheard := v.hasCall(callInDoubt, callMisled) || v.handlerTimedOut() || v.diedRepeating()
	return interrupted || mayBeLost || unheard || v.rejectionInDoubt() || keptKey
}

// handlerTimedOut reports whether a handler behind keys.Middleware has given up on an overloaded provider. The
// library limits only its own calls, so it cannot prevent that.
func (v view) handlerTimedOut() bool { return v.api == viaMiddleware && v.hasCall(callOverloaded) }

// diedRepeating reports whether a process has died after a claim that may have counted a repeated call. No other
// process can learn that this call was never made, or had no effect.
func (v view) diedRepeating() bool {
	_, died := v.world.diedRecovering.Load(v.record.ID)
	return died && v.provider != nil && (v.provider.window > 0 || v.provider.maxCalls > 0)
}

// stalledAcrossSwitchover reports whether a handler's attempt lost its lease around a switchover. Until
// that is known to have lost nothing, a retry may have run the handler, so the key cannot be freed.
func (v view) stalledAcrossSwitchover() bool {
	_, stalled := v.world.stalled.Load(v.record.ID)
	return stalled && v.api == viaMiddleware && v.world.has(switchover) && v.doubted
}

// lostSharedClaim reports whether a database fault kept a request's attempt from freeing its key before
// a retry came. The claim may since have been in another Region, whose calls the record does not count.
func (v view) lostSharedClaim() bool {
	uncalledOperation := (v.api == viaDo || v.api == viaServe) && len(v.calls) == 0
	if !v.world.has(strongClaims) || v.api != viaMiddleware && !uncalledOperation {
		return false
	}
	i := slices.IndexFunc(v.responses, func(r response) bool { return r.troubled && r.status == pending })
	return i >= 0 && i < len(v.responses)-1
}

// rejectionInDoubt reports whether a call was rejected through an SDK that may resend unseen.
func (v view) rejectionInDoubt() bool {
	return v.hasCall(callRejected) && v.provider.window > 0 && !v.provider.sendsOnce() && v.provider.hidesSends()
}

// awaitsAbort reports whether only Abort can be keeping the key of a rejected call from being freed.
// With strong claims, the scheduler may not make the call instead.
func (v view) awaitsAbort() bool {
	mustFree := v.world.has(strongClaims) && v.world.has(reservations)
	return mustFree && v.hasCall(callRejected) && !v.hasReasonToBeUnknown()
}

// recoverable reports whether the library has a way to learn an unknown outcome by itself.
func (v view) recoverable() bool {
	w, p := v.world, v.provider
	switch {
	case v.record.ReplySaved, v.awaitsAbort():
		return true
	case v.mayShowOldDecline():
		return false
	case p.searchable && len(v.effects) > 0, v.needsNoOperator():
		return true
	}

	if v.api == viaMiddleware || !v.giveUpAt.IsZero() || w.has(switchover, failover, restores) {
		return false
	}
	if p.maxCalls > 0 && v.successRejected { // a copy would be a certain duplicate
		return false
	}
	if p.maxCalls > 0 {
		used := len(slices.DeleteFunc(slices.Clone(v.calls), func(c call) bool { return c.result == callRejected }))
		return used < p.maxCalls && !w.has(kills, gracefulStops, rollback, poisonEvents, downtime, challenges)
	}
	if p.window == 0 || w.has(addedKeys) || w.wasDown() {
		return false
	}
	if p.window > time.Hour {
		return true
	}

	// A short window is enough if nothing stood in the way of the repetition.
	_, interrupted := w.interrupted.Load(v.record.ID)
	first := slices.IndexFunc(v.calls, func(c call) bool { return c.result != callRejected })
	crowded := w.has(backlog, limits, pauses, poisonEvents)
	return first >= 0 && v.calls[first].began.After(w.calmAt) && v.record.FirstCallAt.After(w.calmAt) && !interrupted && !crowded && !v.rejectionInDoubt()
}

// mayShowOldDecline reports whether a search cannot tell the job's latest call from one that had failed
// before an operator requested it.
func (v view) mayShowOldDecline() bool { return v.declined && v.calledAgain() > 0 }

// searchDecides reports whether the job's operation declares its search lag.
func (v view) searchDecides() bool { return v.provider.searchLag > 0 && v.api != viaMiddleware }

// callsByDeclaredLag is the first call of started work, and the five that empty searches allow.
const callsByDeclaredLag = 6

// needsNoOperator reports whether a declared search lag must end the job.
func (v view) needsNoOperator() bool {
	if !v.searchDecides() || v.mayShowOldDecline() {
		return false
	}
	if v.count(started) == 0 {
		return true
	}

	if v.world.realTime { // later calls wait for minutes or hours, so the operator brings them forward
		return v.usedCalls() < 2
	}
	return v.usedCalls() < callsByDeclaredLag
}

// usedCalls returns how many calls the library may have counted for the job.
func (v view) usedCalls() int {
	made := slices.DeleteFunc(slices.Clone(v.calls), func(c call) bool { return c.result == callRejected })
	return len(made) + v.world.unmadeCalls(v.record.ID)
}

// extraCallPauses returns how long the job may wait in the pauses between the calls that searches allow.
func (v view) extraCallPauses() time.Duration {
	if v.record.State != retrytype.StateUnknown || v.count(started) == 0 || !v.searchDecides() || len(v.effects) > 0 {
		return 0
	}

	used := v.usedCalls()
	if v.rejectionInDoubt() { // the library has to count the rejected calls too
		used = len(v.calls) + v.world.unmadeCalls(v.record.ID)
	}
	return pausesAfter(used)
}

// unmadeCalls returns how many calls the library may have to assume for a record, although they were not made.
func (w *world) unmadeCalls(id retrytype.ID) int {
	w.mu.Lock()
	defer w.mu.Unlock()

	calls := w.database.primary.Load().timeline
	for _, n := range w.unreported[id] {
		calls += n
	}
	return calls
}

// claimedRecently reports whether an attempt at a record may have been running a moment ago.
func (w *world) claimedRecently(id retrytype.ID) bool {
	return slices.ContainsFunc(w.replicas(), func(r *replica) bool {
		at, claimed := r.claimedAt.Load(id)
		return claimed && time.Since(at.(time.Time)) < 5*time.Second
	})
}

// noteAttempt counts the attempts of a record that have been claimed, and have stored no result. It counts
// them by process, so that a write that is repeated does not stand for the result of a dead one.
func (w *world) noteAttempt(r *replica, id retrytype.ID, commit string) {
	w.mu.Lock()
	defer w.mu.Unlock()

	switch {
	case strings.HasPrefix(commit, "operation.claim"), strings.HasPrefix(commit, "operation.takeover"):
		if w.unreported[id] == nil {
			w.unreported[id] = map[*replica]int{}
		}
		w.unreported[id][r]++
		r.claimedAt.Store(id, time.Now())
	case strings.HasPrefix(commit, "operation.transition") && w.unreported[id][r] > 0:
		w.unreported[id][r]--
	}
}
