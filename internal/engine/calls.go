package engine

import (
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
)

// A record counts the calls that may have reached the provider. An attempt is counted in the
// transaction that claims the record, before it calls. If it then makes no call, or its call has
// no effect, the attempt withdraws itself. A record whose count returns to zero was never in doubt,
// whatever happened to its lease in the meantime.

// These stand in Record.countedLeases for the attempts that a restore or failover may have erased.
const (
	lostCommits = "lost"
	grantedLoss = "granted" // a [Grant] has since allowed a call in addition to these attempts
)

const (
	// maxCountedLeases is how many of the latest counted attempts can still withdraw.
	maxCountedLeases = 4

	// shortTokenLength is how much of a lease token identifies an attempt within one record.
	shortTokenLength = 10
)

func shortToken(owner string) string { return owner[max(0, len(owner)-shortTokenLength):] }

// counts reports whether the attempt with this lease token is counted, and so may call.
func (rec *Record) counts(owner string) bool {
	return slices.Contains(strings.Fields(rec.countedLeases), shortToken(owner))
}

// count records that the attempt with this lease token may call the provider.
func (rec *Record) count(owner string) {
	tokens := append(strings.Fields(rec.countedLeases), shortToken(owner))
	rec.countedLeases = strings.Join(tokens[max(0, len(tokens)-maxCountedLeases):], " ")
	rec.Calls++
}

// withdraw stops counting the call of the attempt with the lease token owner, because it was not
// made or had no effect. It does nothing if that attempt is not counted.
func (rec *Record) withdraw(owner string) {
	tokens := strings.Fields(rec.countedLeases)
	i := slices.Index(tokens, shortToken(owner))
	if i < 0 {
		return
	}
	rec.countedLeases = strings.Join(slices.Delete(tokens, i, i+1), " ")
	rec.Calls--
}

// grantLost records that a [Grant] has allowed a call in addition to those that the database may have
// lost. It relabels the lost calls, which stay counted. If the loss is ruled out later,
// [Record.withdrawGrantedLoss] then reduces the grant along with the count.
func (rec *Record) grantLost() {
	tokens := strings.Fields(rec.countedLeases)
	for i, token := range tokens {
		if token == lostCommits {
			tokens[i] = grantedLoss
		}
	}
	rec.countedLeases = strings.Join(tokens, " ")
}

// countsOnly reports whether no attempt but the given one can have called.
func (rec *Record) countsOnly(owner string) bool { return rec.Calls == 1 && rec.counts(owner) }

// Repeat says when a call with an unknown outcome may be made again. The zero value means never.
type Repeat struct {
	Window time.Duration // any number of times, for this long after the first
	Calls  int           // until this many calls may have had an effect
}

// Restrict limits rec to the calls that deployed, the rule of the running release, allows too. Either
// release may send no key, so that the provider cannot recognize a repetition.
func (rec *Record) Restrict(deployed Repeat) {
	rec.Repeat.Window = min(rec.Repeat.Window, deployed.Window)
	rec.Repeat.Calls = min(rec.Repeat.Calls, deployed.Calls)
}

// deduplicated reports whether the provider would still recognize another call as a duplicate.
func (rec *Record) deduplicated(now time.Time) bool {
	return rec.Repeat.Window > 0 && !clock.TooLate(rec.FirstCallAt.Add(rec.Repeat.Window), now)
}

// upToPause is the time between two calls under Repeat.Calls.
var upToPause = backoff.Doubling{Min: time.Minute, Max: 6 * time.Hour}

// copyPause returns the time between the last call of rec and a copy of it.
func (rec *Record) copyPause() time.Duration {
	if rec.Job {
		return jobPause.After(rec.Calls)
	}
	return upToPause.After(rec.Calls)
}

// Grant is the terms on which a call beyond [Repeat] is allowed. The values are stored.
type Grant string

// The values of [Grant].
const (
	GrantRepeat Grant = "repeat" // by an operator, for as long as the provider deduplicates
	GrantCopy   Grant = "copy"   // by an operator who accepts a duplicate
	GrantForced Grant = "forced" // the same, even if the provider's search does not work
	GrantSearch Grant = "search" // by a settled search, if the operation declares its lag
)

// grantLapsed reports whether the permission for one more call of rec (its [Grant]) no longer applies.
// A grant that relies on deduplication lapses when the window closes. Any other grant lapses once
// the provider is known to have a call. A grant that rests on empty lookups also lapses when the saga
// is canceled.
func (rec *Record) grantLapsed(now time.Time) bool {
	if rec.Grant == GrantSearch && rec.CancelRequested {
		return true
	}
	if rec.Grant == GrantRepeat {
		return !rec.deduplicated(now)
	}
	return rec.providerHasIt()
}

// GrantedByOperator returns the value up to which an operator has allowed Record.Calls to grow.
func (rec *Record) GrantedByOperator() int {
	if rec.Grant == GrantSearch {
		return 0
	}
	return rec.Granted
}

// claim decides whether the attempt that has just leased rec may call the provider, and counts it if
// so. byRequest is true for a client's request and false in the background. lost reports that rec was
// due before the database lost commits, so it may have had calls that it does not show.
//
// It also updates what rec knows about earlier calls that may have taken effect, such as that of an
// interrupted attempt. It changes only rec, which the caller stores.
func (e *Engine) claim(rec *Record, now time.Time, byRequest, lost bool) {
	// An inline call is repeated whenever the client retries, not when the record is due. So any
	// record from before the loss may lack a call.
	if e.config.Inline && e.LossFor(rec).MayHaveRun(rec.UpdatedAt) {
		lost = true
	}

	// Do not count the same loss twice. An earlier attempt may have counted it and then ended without
	// doing anything, which leaves the record with its due time from before the loss.
	if strings.HasSuffix(rec.countedLeases, lostCommits) && !e.LossFor(rec).MayHaveRun(rec.UpdatedAt) {
		lost = false
	}

	// A job runs at least once, so a call that it may never have made must not use up its attempts.
	if rec.Job && e.config.Job {
		lost = false
	}

	// A call starts only during the lease. In the background it may outlast that, if no renewal succeeds.
	callEnds := rec.Until
	if !byRequest {
		callEnds = micro(callEnds.Add(e.callTimeout()))
	}

	requested := e.reopenedSinceLoss(rec)
	firstDue := rec.firstDue()
	rec.UpdatedAt, rec.Age = micro(now), 0

	if rec.State == Scheduled { // the release that makes the first call sets the rules
		rec.Timeout = e.config.Deadline
		rec.Repeat = e.config.Repeat
		rec.SearchLag = e.config.SearchLag
		rec.Job = e.config.Job
	}
	if rec.State == Scheduled && !lost {
		if e.provider.Loss().WithoutStatements().MayHaveRun(firstDue) {
			rec.DueBeforeLoss = firstDue
		}

		// After GiveUpAt or a cancel the record stays SCHEDULED, and the attempt fails it without a call.
		if !rec.endsUncalled(now) {
			rec.beginFirstCall(now)
			rec.CallingUntil = callEnds
		}
		return
	}

	interrupted := rec.State == Pending // the previous attempt's lease ended without a result
	switch {
	case rec.State == Scheduled: // lost is set, so assume a first call when it became due
		rec.FirstCallAt, rec.Reason = firstDue, ReasonLostCommits
		rec.count(lostCommits)
	case lost && rec.mayLackCall(now):
		// The record is allowed another call, and the lost commits may include that call.
		rec.count(lostCommits)
	}
	if interrupted {
		rec.Reason = ReasonInterrupted
	}
	if !rec.CallingUntil.IsZero() { // an attempt has not reported what it did
		interrupted = interrupted || !byRequest
		rec.addDoubt(rec.CallingUntil)
		rec.CallingUntil = time.Time{}
	}
	rec.addLostDoubt(e.lostUntil(rec))
	if !byRequest {
		rec.becomeUnknown()
	}

	// The lost calls were made under the stored rule. From here on the stricter one applies.
	rec.Restrict(e.config.Repeat)
	if rec.Calls < rec.Granted && rec.grantLapsed(now) {
		rec.revokeGrant()
	}
	if rec.Grant == GrantSearch && !e.searchDecides(rec) {
		rec.revokeGrant()
	}

	rec.Held = e.holds(*rec, now)
	if rec.Held && requested && !e.provider.UnsafeAfterLoss(rec) {
		rec.grantCall(rec.Grant)
	}
	facts := e.facts(rec, search{})
	facts.ByRequest, facts.Interrupted = byRequest, interrupted
	p := plan(rec, e.rules(), facts, now)
	compare("searchGrantsCall", e.searchGrantsCall(rec, now), p.Step == StepExtraCall && rec.Calls >= rec.Granted, rec, p)
	defer func() { compare("callsNow", rec.counts(rec.Owner), p.Step.Calls(), rec, p) }()
	if e.searchGrantsCall(rec, now) {
		rec.grantCall(GrantSearch)
	}
	if e.callsNow(rec, now, byRequest, interrupted) {
		rec.count(rec.Owner)
		rec.CallingUntil = callEnds
	}
}

// reopenedSinceLoss reports whether an operator has requested another call of the failed record rec,
// and has done so after the latest loss of commits.
//
// [Engine.claim] holds such a record only if Provider.UnsafeAfterLoss applies. If rec is the undo of a
// saga from before the loss, it is still in doubt. But holding it would only make the operator repeat
// the request.
func (e *Engine) reopenedSinceLoss(rec *Record) bool {
	reopened := rec.State == Scheduled && rec.Grant != "" && rec.pastFailures != ""
	if !reopened {
		return false
	}

	// UpdatedAt alone does not date the request, because it also changes when an operator rules the
	// loss out. A request from before the loss keeps its old due time. That record must be held again
	// if the loss turns out to be real.
	loss := e.LossFor(rec)
	return !loss.MayHaveRun(rec.UpdatedAt) && !loss.MayHaveRun(rec.Due())
}

// callsNow reports whether the attempt that is claiming rec may repeat a call whose outcome is
// unknown. If not, the attempt can at most look the outcome up. byRequest is true for a client's
// retry, and interrupted reports that the previous attempt never stored a result.
func (e *Engine) callsNow(rec *Record, now time.Time, byRequest, interrupted bool) bool {
	granted := rec.Calls < rec.Granted
	hasSearch := e.provider.Lookup != nil

	switch {
	case !rec.repeatable(now):
		return false
	case e.config.Inline && !byRequest: // the call needs the client's request
		return false
	case granted && rec.Grant == GrantRepeat, granted && rec.Grant == GrantForced:
		return true
	case rec.deduplicated(now):
		// The SDK has resent the last call, and the provider has rejected it. If one more empty lookup
		// would confirm that failure, do the lookup instead of calling. Each call that is resent
		// restarts the search lag, so more calls could keep the failure from ever being confirmed.
		confirmsFailure := rec.Reason == ReasonResent && rec.UnconfirmedFailure != nil && e.wouldSettle(rec, now)
		return !confirmsFailure
	case hasSearch && rec.UnconfirmedFailure != nil, hasSearch && !e.wouldSettle(rec, now):
		return false
	case granted:
		return true
	case interrupted:
		// After a database outage, the former owner is about to store its reply.
		return false
	case hasSearch: // lookups are due more often than copies
		return now.Sub(rec.DoubtUntil) >= rec.copyPause()
	}
	return true
}
