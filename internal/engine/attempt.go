package engine

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
)

// attempt is the in-memory state of one request that tries to acquire an operation's lease and make
// its external call.
type attempt struct {
	request Request
	owner   string
	until   time.Time // when this attempt's lease on the operation ends

	// unconfirmed is set when the database did not acknowledge one of this attempt's writes, so that
	// the write may have committed, or still may.
	unconfirmed bool
	// inherited is set when this attempt took over from an earlier one that may have made the external
	// call. The operation's record (its [Guard]) must then never be deleted, since the call may have
	// taken effect.
	inherited bool
}

// Call makes an operation's call to an external service and returns the outcome that the service
// reported. g is the operation's stored record. repeat is true if an earlier attempt may already
// have made the call.
type Call func(ctx context.Context, g Guard, repeat bool) (Finding, error)

// Do runs a request. If the request becomes the operation's owner, Do makes the external call and
// records its outcome. Otherwise it returns a [Decision] on how to respond to the duplicate.
//
// If the first call fails with core.NoEffect, the idempotency key is released and that error is returned.
// Any other error, or a panic, leaves the operation UNKNOWN; the error is then Decision.Cause.
func (e *Engine) Do(ctx context.Context, r Request, call Call) (Decision, error) {
	d, a, err := e.begin(ctx, r)
	if err != nil || a == nil {
		return d, err
	}

	f, err := e.call(ctx, a, *d.Guard, call)
	if err != nil {
		d, err = e.fail(ctx, a, f, err)
	} else {
		d, err = e.finish(ctx, a, f)
	}
	d.Ran = true
	return d, err
}

// call makes the external call with the end of the lease as its deadline. Its context is
// unrelated to ctx: recovery has no request, and aborting the call would only leave its outcome unknown.
func (e *Engine) call(ctx context.Context, a *attempt, g Guard, call Call) (Finding, error) {
	returned := false
	defer func() {
		if !returned {
			_, _ = e.end(ctx, a, e.unknown(a)) // on failure, recovery finds the expired lease
		}
	}()

	c := e.config.Clock
	callCtx, cancel := c.WithTimeout(context.Background(), a.until.Sub(c.Now()))
	defer cancel()

	// If this process was paused beyond its lease, another owner may already be making the call.
	f, err := Finding{}, errNotStarted
	if !clock.TooLate(g.Until, c.Now()) {
		f, err = call(callCtx, g, a.inherited)
	}
	returned = true
	return f, err
}

// errNotStarted can remain as the error of an unknown outcome, so it must not suggest that no call was made.
var errNotStarted = errors.New("an attempt was skipped because the lease expired or the worker was stopping; " +
	"if the outcome is unknown, an earlier one may have taken effect")

// fail ends an attempt whose external call returned an error. It releases the idempotency key if no
// attempt can have taken effect, and otherwise marks the operation UNKNOWN.
func (e *Engine) fail(ctx context.Context, a *attempt, f Finding, cause error) (Decision, error) {
	if core.IsStated[*core.NoEffect](cause) && !a.inherited {
		gone, err := e.release(ctx, a)
		if _, kept := errors.AsType[*HookError](err); err != nil && !kept || gone && a.unconfirmed {
			return Decision{}, perhapsRecorded(err)
		}
		if gone {
			e.observe(ObservedReleased, a.request.GuardID)
			return Decision{}, cause
		}
		// The guard remains: the Abort hook failed, another owner took over, or there is evidence that
		// the call had an effect.
	}

	unknown := e.unknown(a)
	unknown.Cause, unknown.WaitUntil = cause, f.WaitUntil
	unknown.NextAt = unknown.Now.Add(scheduler.RetryAfter(cause))
	d, err := e.end(ctx, a, unknown)
	d.Cause = cause
	return d, err
}

// finish records f, the outcome that the attempt's external call reported. The operation becomes
// UNKNOWN if f is inconclusive or the application's Operation.Commit callback fails.
func (e *Engine) finish(ctx context.Context, a *attempt, f Finding) (Decision, error) {
	unknown := e.unknown(a)
	unknown.Note = f.conflict(a.owner, unknown.Now)
	if !f.decisive() {
		return e.end(ctx, a, unknown)
	}

	s := f.transition(a.request.GuardID, a.owner, unknown.Now)
	s.Fenced, s.Complete, s.Evidence = true, unknown.Complete, nil
	d, err := e.end(ctx, a, s)

	if _, failed := errors.AsType[*HookError](err); failed {
		// Keep the reply, so that recovery can repeat the commit step without the provider.
		cause := err
		if unknown.Halt = errors.Is(cause, core.ErrEnded); !unknown.Halt {
			e.config.Logger.Error("Operation.Commit failed; background recovery will retry it", "id", s.ID, "error", err)
		}
		unknown.SavedState, unknown.SavedReply, unknown.Cause = f.State, f.Save(), cause
		d, err = e.end(ctx, a, unknown)
		d.Cause = cause
		return d, err
	}
	if err != nil || d.State != Unknown {
		return d, err
	}

	// A later owner also ended without a result. This attempt's result is late, but still evidence.
	late := f.transition(s.ID, a.owner, e.config.Clock.Now())
	late.From = []retrytype.State{Unknown}
	out, err := e.Transition(ctx, late)
	if err != nil || !out.Moved {
		return d, err
	}
	_ = e.cacheResult(ctx, *out.Guard) // on failure, retries read the guard
	return replayOf(out.Guard), nil
}

// unknown returns the parameters of the state change that marks the attempt's operation UNKNOWN and
// makes it due for background recovery immediately.
func (e *Engine) unknown(a *attempt) TransitionParams {
	now := e.config.Clock.Now()
	return TransitionParams{
		ID:     a.request.GuardID,
		From:   []retrytype.State{Pending, Unknown},
		To:     Unknown,
		By:     a.owner,
		Fenced: true,
		Now:    now,
		NextAt: now,
		Complete: &Completion{
			Scope:     a.request.Scope,
			Owner:     a.owner,
			ExpiresAt: now.Add(e.config.ResponseTTL),
		},
	}
}

// end stores s, the operation's state change at the end of attempt a, and returns how to respond to
// the request. If s no longer applies, because another attempt has taken over or finished the
// operation, the response is based on the stored state instead.
func (e *Engine) end(ctx context.Context, a *attempt, s TransitionParams) (Decision, error) {
	out, err := e.Transition(ctx, s)
	switch {
	case err != nil:
		return Decision{}, err
	case !out.Moved:
		e.observe(ObservedFenced, s.ID)
		return e.fromRecord(ctx, a)
	case s.To == Unknown:
		e.observe(ObservedUnknown, s.ID)
		return Decision{Action: NotFinal, State: Unknown, Guard: out.Guard}, nil
	}
	e.observe(ObservedCommitted, s.ID)
	return replayOf(out.Guard), nil
}

func replayOf(g *Guard) Decision { return Decision{Action: Replay, State: g.State, Guard: g} }

func (e *Engine) fromRecord(ctx context.Context, a *attempt) (Decision, error) {
	var snapshot Snapshot
	if err := e.read(ctx, a, &snapshot); err != nil {
		return Decision{}, notRecorded(err)
	}

	d := Next(snapshot, a.owner, a.request.Fingerprint, e.config.Clock.Now(), e.policy)
	switch d.Action {
	case Run, Takeover, Abandon, Broken: // another owner is between two writes
		d.Action, d.RetryAfter, d.CompleteKey = Busy, time.Second, false
	}
	e.finishClaim(ctx, a, d)
	return d, nil
}

// Transition applies the state change s to a stored operation, retrying after transaction conflicts
// and unacknowledged commits. The result's Moved field is also true if a retry finds, from
// Guard.ChangedBy, that an unacknowledged commit applied s. Every error has the outcome Unknown.
func (e *Engine) Transition(ctx context.Context, s TransitionParams) (TransitionResult, error) {
	s.Keep = e.config.ResponseTTL

	var out TransitionResult
	unconfirmed := false
	err := e.retry(ctx, s.ID, func(ctx context.Context) (err error) {
		out, err = e.store.Transition(ctx, s)
		unconfirmed = unconfirmed || retrytype.OutcomeOf(err) == retrytype.Unknown
		return err
	})
	if errors.Is(err, core.ErrEnded) {
		e.observe(ObservedConflict, s.ID)
		e.config.Logger.Error(errHalted.Error(), "id", s.ID)
	}
	if err != nil {
		return TransitionResult{}, notRecorded(err)
	}

	out.Moved = out.Moved || unconfirmed && s.landed(out.Guard)
	if out.Note != nil && (out.Noted || unconfirmed) {
		e.announce(s.ID, out.Note)
	}
	return out, nil
}

// announce logs an audit trail entry of operation id that needs an operator's attention: a conflict
// with the provider's record, or an outcome that has stayed unknown. It also reports the entry to
// Config.Observe.
func (e *Engine) announce(id retrytype.ID, note *Evidence) {
	switch note.Kind {
	case EvidenceConflict:
		e.observe(ObservedConflict, id)
		e.config.Logger.Error("provider's record conflicts with the stored operation; review it in the admin console", "id", id, "detail", note.Detail)
	case EvidenceAlert:
		e.observe(ObservedStuck, id)
		e.config.Logger.Error("operation is stuck; manual resolution required", "id", id, "detail", note.Detail)
	}
}

// lease takes over an operation whose previous lease has expired: it marks g UNKNOWN and leases it
// to owner for d. It returns the operation's stored record, whose Owner is not owner if the
// takeover failed.
func (e *Engine) lease(ctx context.Context, g Guard, owner string, d time.Duration) (*Guard, error) {
	var snapshot Snapshot
	err := e.retry(ctx, g.ID, func(ctx context.Context) (err error) {
		now := e.config.Clock.Now()
		snapshot, err = e.store.TakeOver(ctx, TakeOverParams{
			BeginParams: BeginParams{
				Scope:   g.Scope,
				GuardID: g.ID,
				Owner:   owner,
				Now:     now,
				Until:   now.Add(d),
			},
			GuardFrom: g.Owner,
			Margin:    e.config.Margin,
			To:        Unknown,
			GuardOnly: true,
		})
		return err
	})
	return snapshot.Guard.unlessReleased(), err
}

// cacheResult copies the result of a finished operation from its permanent record g to its
// idempotency key's record (the [Claim]), where retries look first. It does nothing if the key's
// owner still holds a lease, because that owner will copy the result itself.
func (e *Engine) cacheResult(ctx context.Context, g Guard) error {
	ctx, cancel := e.writeContext(ctx)
	defer cancel()

	now := e.config.Clock.Now()
	c, _ := e.store.FindClaim(ctx, GetParams{Scope: g.Scope, GuardID: g.ID, Now: now}) // only a cache
	if c == nil || !c.Fingerprint.Same(g.Fingerprint) {
		return nil
	}

	done := Completion{Scope: g.Scope, Owner: c.Owner, ExpiresAt: c.ExpiresAt}
	switch {
	case c.State == Complete && (c.Response == nil || c.Response.Body == nil):
	case c.State == InProgress && clock.Stale(c.Until, now, e.config.Margin):
		done.ExpiresAt = now.Add(e.config.ResponseTTL)
	default:
		return nil
	}
	_, err := e.store.Complete(ctx, done.from(&g))
	return err
}

// writeContext returns the context for a store call. It ignores the cancellation of ctx and expires
// after Config.WriteTimeout.
func (e *Engine) writeContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return e.config.Clock.WithTimeout(context.WithoutCancel(ctx), e.config.WriteTimeout)
}
