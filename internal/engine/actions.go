package engine

import (
	"context"
	"fmt"
	"net/url"

	"github.com/retryproof/retryproof/retrytype"
)

// Resolve records an operator's decision on the outcome of an UNKNOWN operation, or of a PENDING
// one whose lease has expired. Repeating the decision is not an error.
//
// For FAILED and VOID it first acquires the operation's lease, because a running recovery attempt
// may be repeating the external call.
func (r *Resolver) Resolve(ctx context.Context, id retrytype.ID, finding Finding, by, reason string) error {
	e := r.Engine
	found, err := r.Records.Find(ctx, id)
	if err != nil {
		return err
	}
	neverCalled := found != nil && found.State == Scheduled
	if neverCalled && finding.State == Void {
		return r.Cancel(ctx, r.Records, id, by, reason)
	}

	needsLease := finding.State != Succeeded
	if err := r.leaseFor(ctx, id, by, needsLease); err != nil {
		return err
	}

	params := finding.transition(id, by, e.config.Clock.Now())
	params.From = []retrytype.State{Unknown}
	params.Fenced = needsLease
	params.Manual = true
	params.Evidence = NewEvidence(EvidenceResolution, "", by, reason, params.Now)

	// An operator may overrule a success that the provider has reported, but that opens a conflict.
	params.Note = func(g *Guard) *Evidence {
		if !params.Moves(g) || !g.savedSuccessRefutes(finding.State) {
			return nil
		}
		return finding.conflict(by, params.Now)(g)
	}

	out, err := e.Transition(ctx, params)
	if err != nil {
		return err
	}
	if !params.alreadyApplied(out.Guard) {
		hasSavedSuccess := out.Guard != nil && out.Guard.savedSuccessRefutes(Void)
		if hasSavedSuccess && finding.State == Void {
			return errVoidAfterSuccess
		}
		return notUnknown(out.Guard)
	}
	if g := out.Guard; finding.Reference != "" && finding.Reference != g.Reference {
		message := fmt.Sprintf("the operation is already %s with reference %q; nothing was changed",
			g.State, g.Reference)
		return retrytype.Reject(retrytype.CodeStateChanged, message, nil)
	}

	if out.Moved {
		e.observe(ObservedResolved, id)
	}
	_ = e.cacheResult(ctx, *out.Guard) // on failure, retries read the guard
	return nil
}

var errVoidAfterSuccess = &retrytype.Error{
	Outcome: retrytype.NotDone,
	Code:    retrytype.CodeStateChanged,
	Message: "cannot void the operation: the provider has reported a success, and only Operation.Commit is failing",
	Hint:    "fix Operation.Commit, or undo the call at the provider and resolve the operation as FAILED",
}

// RetryNow schedules an immediate recovery attempt for an UNKNOWN operation, or a PENDING one whose
// lease has expired, on an operator's request. The parameter by names that operator.
func (r *Resolver) RetryNow(ctx context.Context, id retrytype.ID, by string) error {
	g, err := r.Records.Find(ctx, id)
	switch {
	case err != nil:
		return err
	case g == nil || g.State.Final():
		return notUnknown(g)
	case g.State == Scheduled:
		return r.Queue.Retry(ctx, url.PathEscape(string(id)))
	case !r.retryHelps(ctx, *g):
		return stateChanged("an attempt now could neither repeat the call nor look it up",
			"record the outcome, or call again")
	}
	if err := r.leaseFor(ctx, id, by, true); err != nil {
		return err
	}

	now := r.Engine.config.Clock.Now()
	params := TransitionParams{
		ID:     id,
		From:   []retrytype.State{Unknown},
		To:     Unknown,
		By:     by,
		Fenced: true,
		Manual: true,
		Now:    now,
	}
	params.NextAt = g.dueBy(now)
	defer r.Queue.Wake().Notify()
	params.Evidence = NewAction(by, "requested a recovery attempt", params.Now)
	out, err := r.Engine.Transition(ctx, params)
	if err != nil {
		return err
	}
	if !out.Moved {
		return notUnknown(out.Guard)
	}
	return nil
}

// retryHelps reports whether an attempt that an operator asks for could advance g.
func (r *Resolver) retryHelps(ctx context.Context, g Guard) bool {
	e := r.Engine
	g.Halted = false // the operator has checked its writes

	// Leave out the last call that Repeat.Calls allows. It waits for a healthy provider (see
	// [lastCalls]), and an operator's retry would not bring it forward.
	repeat := g.Repeat.and(e.config.Repeat)
	repeat.Calls = max(0, repeat.Calls-1)
	if e.canAdvance(&g, repeat, e.config.Clock.Now()) {
		return true
	}

	// An attempt also helps if it would hand the operation to the caller's new home Region.
	f, _ := e.provider.Ready(ctx, g)
	return f.Service != ""
}

// leaseFor gives an operator the lease on an operation before a manual action, provided that the
// previous lease has expired. A PENDING operation is leased and becomes UNKNOWN. An UNKNOWN one is
// leased only if exclusive is set. For a finished operation it does nothing, and the caller must
// reject the action.
func (r *Resolver) leaseFor(ctx context.Context, id retrytype.ID, by string, exclusive bool) error {
	e := r.Engine
	ctx, cancel := e.writeContext(ctx)
	defer cancel()

	g, err := r.Records.Find(ctx, id)
	if err != nil || g == nil {
		return err
	}

	needsLease := g.State == Pending || (g.State == Unknown && exclusive)
	if !needsLease {
		return nil
	}
	g, err = e.lease(ctx, *g, by, r.Queue.Timeout)
	if err != nil || g == nil {
		return err
	}

	leasedByOther := g.State == Unknown && g.Owner != by
	if !exclusive || !leasedByOther {
		return nil
	}
	return &retrytype.Error{
		Outcome:    retrytype.NotDone,
		Code:       retrytype.CodeInProgress,
		Message:    "a recovery attempt for this operation is in progress",
		Hint:       "nothing was changed; try again",
		RetryAfter: retryDelay(g.Until, e.config.Clock.Now(), r.Queue.Timeout, e.config.Margin),
	}
}

func notUnknown(g *Guard) error {
	if g == nil {
		return ErrNotFound
	}
	return retrytype.Reject(retrytype.CodeStateChanged,
		fmt.Sprintf("the operation is %s, not UNKNOWN; nothing was changed", g.State), nil)
}
