package engine

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/restore"
	"github.com/retryproof/retryproof/internal/timelimit"
	"github.com/retryproof/retryproof/retrytype"
)

// Provider is the application's side of an operation, without its types.
type Provider struct {
	// Gate returns an error while the database may have lost commits and has not been checked.
	Gate func(context.Context) error

	// FreshGate is like Gate, but reads the database, and so includes a snapshot that was just restored.
	FreshGate func(context.Context) error

	// Loss returns what the process knows about lost commits. It performs no I/O.
	Loss func() restore.Loss

	// ReadLoss is like Loss, but reads the database, and so includes a failover that has just happened.
	ReadLoss func(context.Context) (restore.Loss, error)

	// LossIsCurrent reports whether Loss allows for every failover that the driver has seen. It performs
	// no I/O.
	LossIsCurrent func() bool

	// ProveLoss records that the provider has a call of the record id, which was due at the given
	// time and showed none.
	ProveLoss func(ctx context.Context, id retrytype.ID, dueAt time.Time) error

	// UnsafeAfterLoss reports that the call of rec must not be repeated, because the database may have
	// lost the end of the operation, or its saga's change of direction. It performs no I/O.
	UnsafeAfterLoss func(rec *Record) bool

	// InDoubtSince reports whether rec is part of larger work that may have lost progress, and when that
	// began. It performs no I/O.
	InDoubtSince func(rec *Record) (time.Time, bool)

	// Recall searches for what such work did before the loss. Unless it returns an empty finding
	// and no error, that is the result of the attempt.
	Recall func(ctx context.Context, rec *Record) (Finding, error)

	// CheckNotPassed returns an error unless searches show that such work had not gone on beyond rec.
	CheckNotPassed func(ctx context.Context, rec *Record) error

	// RolledBack is set if the operation has no effect but its Commit. It returns the outcome of an
	// attempt whose Commit has failed.
	RolledBack func(cause error) (Finding, error)

	// Ready returns an error if this process cannot work on rec. The finding may then name the
	// service that can.
	Ready func(ctx context.Context, rec *Record) (Finding, error)

	// Lookup, if set, searches the provider for the outcome of an earlier call.
	Lookup func(ctx context.Context, rec *Record) (Finding, error)

	// Saved decodes Record.SavedReply.
	Saved func(reply []byte) (Finding, error)

	// Expired returns the failure of an operation that was not called before Record.GiveUpAt.
	Expired func(rec *Record) Finding

	// GaveUp returns the failure of a job, or of a free operation, that gets no further call.
	GaveUp func(lastError string) Finding

	// Canceled returns the failure of a step that Record.CancelRequested has stopped.
	Canceled func() Finding

	// Irreversible reports whether rec is a saga's call that has no undo. It performs no I/O.
	Irreversible func(rec *Record) bool

	// NotReceived returns the failure of a request whose searches are settled.
	NotReceived func() Finding

	// Abort, if set, runs in the transaction that frees the key of an operation without an effect.
	Abort Hook
}

// Call makes an operation's call to an external service and returns the outcome that the service
// reported. rec is the operation's stored record. repeat is true if an earlier attempt may already
// have made the call.
type Call func(ctx context.Context, rec *Record, repeat bool) (Finding, error)

// An attempt is one turn at an operation: claim the record, call the provider, store the result. A
// request takes it immediately, and the scheduler takes it for everything else.
type attempt struct {
	id       retrytype.ID
	owner    string    // the lease token
	until    time.Time // when the provider must have replied
	dueAt    time.Time // when the record was due before the claim
	shardKey string

	request *Request // nil in the background
	job     *jobRun  // nil unless the record is a job

	// reinsert stores the claimed record again, if the database has lost it.
	reinsert func(context.Context, *result) error

	// unconfirmed is set when the database did not acknowledge the claim, so that it may have
	// committed, or still may.
	unconfirmed bool

	// inherited is set when a request has taken over from an earlier attempt.
	inherited bool

	// followsInterrupted is set in the background if the previous attempt never stored a result.
	followsInterrupted bool

	// overdue is set if the record was due a whole search lag ago, until the queue's watch or a lookup
	// has shown that it lacks no call.
	overdue bool

	// calls and pastFailures are those of the claimed record, if claimed is set.
	claimed      bool
	calls        int
	pastFailures string
}

// failureIsStale reports whether r is a failure that may not cover every call of rec, because another
// attempt has counted a call, or an operator has reopened rec, while the attempt a was stalled.
func (a *attempt) failureIsStale(r *Finding, rec *Record) bool {
	if !a.claimed || r.State != Failed || r.Source == "" || rec.Job || rec.State.Final() {
		return false
	}
	if rec.pastFailures != a.pastFailures {
		return true
	}

	// The count alone misses a later call if an earlier one has been withdrawn.
	overtaken := rec.counts(a.owner) && !strings.HasSuffix(rec.countedLeases, shortToken(a.owner))
	calledSince := overtaken || rec.Calls > a.calls
	onlyRecordOfKey := r.Reference != "" && rec.hasOneRecordAtProvider()
	return calledSince && !onlyRecordOfKey && !r.CoversEarlierCalls
}

// A result is what an attempt has learned.
type result struct {
	Finding
	err error // why there is no outcome, if the attempt tried to get one
	at  time.Time

	sent      bool   // its call may have had an effect
	reason    Reason // why that call's outcome is unknown
	contacted bool   // it has made a call or a lookup
	unstarted bool   // it gives its claim back untouched
	gated     bool   // the reason is that the database may have lost commits
	gaveUp    bool   // it ends a job or a free operation without evidence

	// These are set if the attempt fails the record without a reply.
	lastError string // of the earlier attempts
	stopped   bool   // the reason is [Records.GiveUp]

	search             search // its lookup, if no call has followed that
	unconfirmedFailure []byte // as in [Record]
}

func (r *result) conclusive() bool { return r.err == nil && r.decisive() }

// attempt takes a claimed record through the rest of an attempt. If the result cannot be stored
// now, it returns an error and stores the result later.
func (e *Engine) attempt(ctx context.Context, a *attempt, rec *Record, call Call) (result, stored, error) {
	a.claimed, a.calls, a.pastFailures = true, rec.Calls, rec.pastFailures
	if rec.counts(a.owner) {
		rec.CallingUntil = time.Time{} // this attempt knows the fate of its own call
	}

	// If a request's call panics, record that its outcome is unknown. The panic then continues up to
	// the request's server.
	returned := false
	defer func() {
		if !returned && a.request != nil {
			// A result that cannot be stored now is kept for later.
			_, _ = e.storeOrKeep(ctx, a, result{
				sent:   true,
				reason: ReasonError,
				err:    errors.New("the call panicked"),
			})
		}
	}()

	// The context is unrelated to ctx. Recovery has no request, and aborting a call would only
	// leave its outcome unknown.
	parent := context.Background()
	if a.request == nil {
		parent = e.config.CallContext()
	}
	c := e.config.Clock
	timed, cancel := c.WithTimeout(parent, a.until.Sub(c.Now()))
	defer cancel()

	r := e.consult(timed, a, rec, call)
	returned = true
	rec.LeavePlace()
	if r.State == Failed && r.Source == "" {
		r.lastError = rec.LastError()
		r.stopped = rec.GivenUp()
	}

	out, err := e.storeOrKeep(ctx, a, r)
	return r, out, err
}

// consult gets the outcome of the claimed record rec, without storing it. Depending on what the
// claim has allowed, it uses a saved reply, looks the outcome up at the provider, makes the first
// call or repeats the call.
func (e *Engine) consult(ctx context.Context, a *attempt, rec *Record, call Call) result {
	// The claim may have been the first write after a failover.
	if err := e.provider.Gate(ctx); err != nil {
		return result{err: err, unstarted: true, gated: true}
	}

	// A record from an earlier attempt may belong to another release or Region. A request that has
	// just inserted its own record needs no such check.
	if a.request == nil || a.inherited {
		if f, err := e.provider.Ready(ctx, rec); err != nil {
			return result{Finding: f, err: err}
		}
	}

	// In commits that the database has lost, the saga of this step may already have changed direction,
	// for example by running its undos. Find that out before calling.
	if rec.State == Unknown && rec.SavedReply == nil {
		f, err := withoutPanic(func() (Finding, error) { return e.provider.Recall(ctx, rec) })
		if err != nil || f.State != "" {
			// The search below is not marked as empty, so it restarts the step's series of empty
			// lookups. Those count only once the lookups for its saga work.
			return result{Finding: f, err: err, search: search{at: e.config.Clock.Now()}}
		}
	}

	if found, ends := e.findUnrecordedCall(ctx, a, rec); ends {
		return found
	}

	switch {
	case rec.SavedReply != nil: // the provider has replied, and only Commit or Abort has failed
		f, err := e.provider.Saved(rec.SavedReply)
		if err != nil {
			return e.lookUp(ctx, rec, result{err: err})
		}
		return result{Finding: f}

	case !rec.counts(a.owner): // [Engine.claim] has not allowed this attempt to call
		if a.request != nil {
			return result{} // lookups are paced in the background
		}
		return e.withoutCall(ctx, a, rec)

	case rec.Calls == 1: // the count includes this attempt
		return e.sendFirst(ctx, a, rec, call)

	case rec.deduplicated(e.config.Clock.Now()):
		return e.repeat(ctx, a, rec, call)
	}
	return e.sendCopy(ctx, a, rec, call)
}

var errLostCallHidden = errors.New("the database may have lost a call; waiting until a lookup would show it")

// sendFirst makes the call of a record for which no earlier call can have taken effect. If an
// operator has reopened the record (rec.Grant), it first looks the outcome up. If a failure may be
// the response to an SDK's own retry, it checks that failure with a lookup.
func (e *Engine) sendFirst(ctx context.Context, a *attempt, rec *Record, call Call) result {
	// An operator has requested another call of a failed operation. Look it up first: the failure may
	// have been recorded by mistake, or the provider may have reversed it since.
	if rec.Grant != "" {
		found, mayCall := e.lookUpBeforeCall(ctx, rec, rec.Grant == GrantForced)
		stillFailed := found.State == Failed || errors.Is(found.err, errPastFailure)
		if !mayCall && !stillFailed {
			return found
		}

		// The database may have lost an earlier such request of an operator, together with its call.
		// Wait until a lookup would show that call.
		searched := !found.search.at.IsZero()
		if searched && found.search.at.Before(e.LostCallVisibleAt(time.Time{})) {
			return result{err: errLostCallHidden}
		}
	}

	r := e.send(ctx, a, rec, call)
	switch {
	case r.State != Failed, r.CoversEarlierCalls:
		return r
	case r.Resent, r.MayBeResent && e.provider.Lookup != nil:
		return e.confirmFailure(ctx, rec, r)
	}
	return r
}

// send makes the call and returns its result. If the lease or a deadline has passed, too little
// time is left or the process is stopping, it makes no call, and the result has unstarted set.
func (e *Engine) send(ctx context.Context, a *attempt, rec *Record, call Call) result {
	c := e.config.Clock
	began := c.Now()
	first := rec.Calls == 1

	// After the lease, another attempt may be calling, or an operator may have ended the operation.
	if timelimit.TooLate(rec.Until, began) || rec.GivesUp(began) {
		return result{unstarted: true}
	}
	if first && rec.tooLateForFirstCall(began) {
		return result{unstarted: true}
	}

	// A call that starts with little time left would probably end as unknown. That is acceptable only
	// if the provider deduplicates, so that the call can be repeated.
	shortOfTime := a.until.Sub(began) < min(e.config.Deadline, e.config.RecoveryTimeout)/2
	if shortOfTime && rec.Repeat.Window == 0 {
		return result{unstarted: true}
	}

	// Even if the provider deduplicates, the call may never be repeated. An inline call is repeated
	// only if the client retries. And a short deduplication window can close during the trouble that
	// has delayed this call.
	mayNotBeRepeated := e.config.Inline || rec.Repeat.Window < time.Hour
	if shortOfTime && first && mayNotBeRepeated {
		return result{unstarted: true}
	}

	if a.request == nil {
		// A shutdown may have begun since the claim, as during a lookup.
		if e.config.Stopping(ctx) {
			return result{unstarted: true}
		}

		timeout := e.config.Deadline
		if !first {
			timeout = e.repeatTimeout()
		}
		var cancel context.CancelFunc
		ctx, cancel = c.WithTimeout(ctx, timeout)
		defer cancel()
	}

	f, err := call(ctx, rec, !first)
	r := result{Finding: f, err: err, contacted: true, sent: !core.IsStated[*core.NoEffect](err)}
	r.reason = reasonOf(f, err)
	return r
}

// repeatTimeout returns how long a repeated call may take in the background. The rest of the attempt's
// time is for a lookup.
func (e *Engine) repeatTimeout() time.Duration { return e.config.RecoveryTimeout / 2 }

func reasonOf(f Finding, err error) Reason {
	switch {
	case f.Mismatch != "":
		return ReasonMismatch
	case !f.WaitUntil.IsZero():
		return ReasonWaiting
	case errors.Is(err, ErrCallerRejected):
		return ReasonCallerRejected
	case errors.Is(err, ErrResent):
		return ReasonResent
	case errors.Is(err, context.DeadlineExceeded):
		return ReasonTimeout
	}
	return ReasonError
}

var errClocksDiffer = errors.New("the call was not repeated, because its window has closed by another replica's clock")

// repeat repeats a call that the provider deduplicates, and falls back to a lookup.
func (e *Engine) repeat(ctx context.Context, a *attempt, rec *Record, call Call) result {
	// Do not call if the deduplication window has closed by the clock of a replica that is ahead. If
	// that clock is right, the provider may have forgotten the key. If that clock is wrong, a later
	// attempt makes the call.
	latest := e.config.Clock.Now().Add(e.config.ClockLead())
	if !rec.deduplicated(latest) {
		if a.request != nil {
			return result{}
		}
		return e.lookUp(ctx, rec, result{err: errClocksDiffer})
	}

	r := e.send(ctx, a, rec, call)
	switch {
	case r.State == Failed && !r.CoversEarlierCalls:
		return e.confirmFailure(ctx, rec, r)
	case r.err == nil, a.request != nil: // a request leaves the lookup to recovery
		return r
	case r.reason == ReasonWaiting, retrytype.CodeOf(r.err) == retrytype.CodeRateLimited:
		return r // a lookup would add nothing, or be rejected too
	}
	return e.lookUp(ctx, rec, r)
}

// confirmFailure decides with a lookup whether the failure of a repeated call is the operation's
// outcome. The failure may be the replay of a decline, or only mean that the provider objects to
// the repetition, as with a 409. It returns failure if that is confirmed, and otherwise the result
// of the lookup, which may leave the outcome unknown.
func (e *Engine) confirmFailure(ctx context.Context, rec *Record, failure result) result {
	found := e.lookUp(ctx, rec, unconfirmedFailure(failure))
	if rec.Calls == 1 && !failure.Resent {
		found.reason = ReasonRejected
	}
	switch {
	case found.err == nil && found.State != Failed, !found.WaitUntil.IsZero():
		return found
	case found.err == nil && (rec.Calls > 1 || failure.Vague) && failure.Reference == "":
		return found // the first call's decline, rather than an objection to the repetition
	case found.err == nil:
		return failure
	case failure.Reference != "" && rec.Repeat.Window > 0: // the provider's only record for this key
		return failure
	case !found.search.empty, failure.Resent:
		return found
	case rec.Calls == 1: // the SDK may have hidden a send, which the search cannot show yet
		return found
	case e.settled(rec, found.search) && !rec.Unsearchable:
		failure.OfLaterCall = rec.Reason != ReasonRejected
		return failure
	}
	return found
}

// unconfirmedFailure turns the failure of a repeated call into an unknown outcome, because the
// first call may still have succeeded. It keeps the encoded failure, which becomes the outcome if
// lookups stay empty for long enough.
func unconfirmedFailure(failure result) result {
	err := fmt.Errorf("the provider rejected the repeated call (%s), "+
		"and no lookup or Failure.Reference ties that to the first", failure.Summary)
	r := result{err: err, sent: true, contacted: true, reason: ReasonRepeatFailed, unconfirmedFailure: failure.Save()}
	if failure.Resent {
		r.reason = ReasonResent
	}
	return r
}

// sendCopy makes another call that the provider will not deduplicate, so it may take effect in
// addition to an earlier one. It first looks that earlier call up, and returns what it finds
// instead of calling. Repeat.Calls must allow the call, or an operator or a series of empty lookups
// must have granted it; see [Grant].
func (e *Engine) sendCopy(ctx context.Context, a *attempt, rec *Record, call Call) result {
	granted := rec.Calls <= rec.Granted && !rec.grantLapsed(e.config.Clock.Now())
	if !granted && rec.Calls > rec.Repeat.Calls {
		return result{unstarted: true} // the provider's window has closed since the claim
	}

	forced := granted && rec.Grant == GrantForced
	found, mayCall := e.lookUpBeforeCall(ctx, rec, forced)
	if !mayCall {
		return found
	}
	neverArrived := e.settled(rec, found.search)
	if found.search.empty && !neverArrived && !forced { // commits were lost since the claim
		return found
	}
	if granted && rec.Grant == GrantSearch {
		e.config.Logger.Info("calling again, because the provider has no record after Operation.SearchLag", "id", rec.ID)
	}

	r := e.send(ctx, a, rec, call)
	noEffect := r.contacted && !r.sent
	if now := e.config.Clock.Now(); rec.Retries() && noEffect && now.Sub(rec.DoubtUntil) > jobNoEffectLimit {
		return result{Finding: e.provider.GaveUp(rec.LastError()), gaveUp: true}
	}
	if r.State != Failed || r.CoversEarlierCalls {
		return r
	}

	// The call has failed, but the provider may merely have rejected it as a duplicate. So the failure
	// is final only if the lookups show that no earlier call arrived, and the SDK has not resent this
	// one.
	if neverArrived && !rec.Unsearchable && !r.Resent {
		r.OfLaterCall = true
		return r
	}
	return unconfirmedFailure(r)
}

// withoutPanic turns a panic into an error. The input is stored, so in the background the panic
// would recur after every restart.
func withoutPanic(f func() (Finding, error)) (_ Finding, err error) {
	defer clip.Recover(&err, clip.PanicError)
	return f()
}
