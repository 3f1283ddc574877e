package effect

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/payments/ledger"
)

// Attempt is one owner's run of one effect. It ends with exactly one of Finish,
// Unknown and Release; an attempt that ends with none goes stale and is taken
// over or swept. Not safe for concurrent use, but for Key, MarkSideEffect, ClearSideEffect, HasSideEffect and Ended: a
// handler may go on in a goroutine of its own when nobody waits for it any more.
type Attempt struct {
	engine   *Engine
	request  Request
	owner    string
	until    time.Time
	guard    Guard
	adopted  bool // claim and guard were an earlier owner's
	tookOver bool // … who may have run
	// doubt: a record of this attempt had no answer and may still land. kept: what is
	// recorded may be of somebody who has run, and is not to be taken back.
	doubt, kept bool
	begun       atomic.Bool
	within      atomic.Pointer[handed]   // what a transaction of the caller's was given; see FinishWith
	ended       atomic.Pointer[Decision] // how, once it is
}

// ID names the effect.
func (a *Attempt) ID() core.ID { return a.request.GuardID }

// Format keeps fmt from printing what an attempt holds, the client's key among it.
func (a *Attempt) Format(s fmt.State, _ rune) { _, _ = io.WriteString(s, "attempt:"+string(a.ID())) }

// Owner is the attempt's token.
func (a *Attempt) Owner() string { return a.owner }

// Guard is the durable record as this attempt found it.
func (a *Attempt) Guard() Guard { return a.guard }

// TookOver reports that an earlier owner vanished and may have run.
func (a *Attempt) TookOver() bool { return a.tookOver }

// Until is the end of the lease: no new side effect may start after it.
func (a *Attempt) Until() time.Time { return a.until }

// Key derives the name of an outside call, the same for every attempt, and another in
// every ledger: a.Key("charge"); see [Guard.Key]. Asking for it marks the attempt as begun.
func (a *Attempt) Key(parts ...string) string {
	a.MarkSideEffect()
	return a.guard.Key(parts...)
}

// MarkSideEffect marks that something outside may have happened from now on.
func (a *Attempt) MarkSideEffect() {
	if err := a.Outside(); err != nil {
		panic(err)
	}
	a.begun.Store(true)
}

// Outside refuses calls to others in a transaction that is to roll back the whole effect; see
// Request.Transactional.
func (a *Attempt) Outside() error {
	if !a.request.Transactional {
		return nil
	}
	return &core.Error{Outcome: core.NotDone, Code: core.CodePermanent, Message: "a transaction cannot roll back a call to somebody else",
		Hint: "a handler that makes one belongs under Keys.Handler, not under Keys.Tx"}
}

// ClearSideEffect takes back MarkSideEffect and Key: no outside call of this attempt was taken, for
// certain, as when there was no connection or the other side refused before it looked.
// An error of run that says NotDone then frees the key. A later MarkSideEffect or Key counts
// again.
func (a *Attempt) ClearSideEffect() { a.begun.Store(false) }

// HasSideEffect reports whether something outside may have happened: Key or MarkSideEffect was
// called and not taken back, or an earlier owner vanished.
func (a *Attempt) HasSideEffect() bool { return a.begun.Load() || a.tookOver }

// Ended reports whether the attempt was ended, and how.
func (a *Attempt) Ended() (Decision, bool) {
	if d := a.ended.Load(); d != nil {
		return *d, true
	}
	return Decision{}, false
}

// Context is ctx without its cancellation, bounded by the attempt's deadline: a
// caller that goes away does not stop what it has started (case 8).
func (a *Attempt) Context(ctx context.Context) (context.Context, context.CancelFunc) {
	c := a.engine.config.Clock
	return c.WithTimeout(context.WithoutCancel(ctx), a.until.Sub(c.Now()))
}

// Finish is a final outcome and what is written with it.
type Finish struct {
	// State is Succeeded or Failed.
	State State
	// Response is kept for repeats.
	Response Response
	// Result is kept with the guard after the answer has expired.
	Result []byte
	// Row carries the business fields to update.
	Row      any
	Postings []ledger.Posting
	Events   []core.Event
	// Ref is the other side's name of what happened, such as "ch_1"; may be empty.
	Ref string
	// Seen says what the outcome was concluded from. Resolvers keep it as evidence;
	// an attempt that saw the answer itself does not.
	Seen string
}

// Finish settles the effect: the guard, postings, events and the claim's
// completion in one transaction. The decision is Replay with the answer; when
// the attempt was taken over meanwhile nothing was written and the decision is
// what the record says. After FinishWith it only finds out whether that transaction
// has committed: f is not used, and the decision is NotFinal when it has not.
//
// An error is Unknown: the effect stands and nobody recorded it yet; the guard
// stays PENDING and is swept. When the store refused f as such its cause says
// CodeInvalid: end the attempt with another Finish, or with Unknown.
func (a *Attempt) Finish(ctx context.Context, f Finish) (Decision, error) {
	if a.within.Load() != nil {
		return a.end(ctx, a.unknown())
	}
	s, err := a.settlement(f)
	if err != nil {
		return Decision{}, notRecorded(err)
	}
	return a.end(ctx, s)
}

// settlement is what Finish asks of the store.
func (a *Attempt) settlement(f Finish) (TransitionParams, error) {
	if f.State != Succeeded && f.State != Failed {
		return TransitionParams{}, core.Reject(core.CodeInvalid, "effect: Finish takes Succeeded or Failed", nil)
	}
	answer := f.Response
	answer.State = f.State
	now := a.engine.config.Clock.Now()
	return TransitionParams{ID: a.request.GuardID, From: []State{Pending, Unknown}, To: f.State, By: a.owner, Fenced: true,
		Now: now, Result: f.Result, Row: f.Row, Postings: f.Postings, Events: f.Events,
		Complete: &Completion{Scope: a.request.Scope, Owner: a.owner, Response: &answer, ExpiresAt: now.Add(a.engine.config.ResponseTTL)}}, nil
}

// Unknown records that the outcome is not known: the guard becomes UNKNOWN, the
// claim a pointer to it, and a resolver may ask at once. The decision is NotFinal,
// or what the record says when the attempt was taken over, or when a transaction of
// FinishWith has committed.
func (a *Attempt) Unknown(ctx context.Context) (Decision, error) {
	return a.end(ctx, a.unknown())
}

func (a *Attempt) unknown() TransitionParams {
	now := a.engine.config.Clock.Now()
	return TransitionParams{ID: a.request.GuardID, From: []State{Pending, Unknown}, To: Unknown, By: a.owner, Fenced: true, Now: now, NextAt: now,
		Complete: &Completion{Scope: a.request.Scope, Owner: a.owner, ExpiresAt: now.Add(a.engine.config.ResponseTTL)}}
}

// Release undoes the claim and the guard because nothing was done: the same key
// may be sent again and then runs as a first request. It reports false, and
// leaves the guard, when the attempt was taken over, when a transaction of FinishWith
// has committed, and when evidence is kept beside the guard: somebody has seen that
// something was done. End it with Unknown then. Call it only when nothing outside can
// have happened.
//
// An error is Unknown: the record may still be there, or come, and somebody may run it.
// Then say that nothing is known, never that nothing ran (case 57).
func (a *Attempt) Release(ctx context.Context) (bool, error) {
	ctx, cancel := a.engine.writeContext(ctx)
	defer cancel()
	gone, err := a.engine.release(ctx, a)
	if err != nil {
		return false, perhapsRecorded(err)
	}
	switch {
	case gone:
		a.ended.Store(&Decision{})
		a.engine.saw(ObservedReleased, a.request)
		if a.doubt {
			return false, perhapsRecorded(nil)
		}
	case a.within.Load() == nil:
		a.engine.saw(ObservedFenced, a.request)
	}
	return gone, nil
}

// end settles, and answers from the record when another owner was faster, or this one
// itself, by a transaction of its own.
func (a *Attempt) end(ctx context.Context, s TransitionParams) (Decision, error) {
	out, err := a.engine.transition(ctx, a.request, s)
	if err != nil {
		return Decision{}, err
	}
	d := Decision{Guard: out.Guard}
	switch g := out.Guard; {
	case !out.Moved && g != nil && g.ChangedBy == a.owner && g.State.Final():
		if _, before := a.Ended(); !before {
			a.engine.saw(ObservedSettled, a.request)
		}
		if own := a.within.Load(); own != nil && own.settle.To == g.State {
			if !own.completed {
				_, _ = a.engine.store.Complete(ctx, *own.settle.Complete) // else it goes stale
			}
			d.Verdict, d.State, d.Response = Replay, g.State, own.settle.Complete.Response
		} else if d, err = a.fromRecord(ctx); err != nil {
			return Decision{}, err
		}
	case !out.Moved:
		a.engine.saw(ObservedFenced, a.request)
		if d, err = a.fromRecord(ctx); err != nil {
			return Decision{}, err
		}
	case s.To == Unknown:
		a.engine.saw(ObservedUnknown, a.request)
		d.Verdict, d.State = NotFinal, Unknown
	default:
		d.Verdict, d.State, d.Response = Replay, s.To, s.Complete.Response
		a.engine.saw(ObservedSettled, a.request)
	}
	a.ended.Store(&d)
	return d, nil
}

// fromRecord answers an attempt that was taken over (case 18).
func (a *Attempt) fromRecord(ctx context.Context) (Decision, error) {
	e := a.engine
	ctx, cancel := e.writeContext(ctx)
	defer cancel()
	var seen Seen
	if err := e.look(ctx, a, &seen); err != nil {
		return Decision{}, notRecorded(err)
	}
	d := Next(seen, a.owner, a.request.Fingerprint, e.config.Clock.Now(), e.policy)
	switch d.Verdict {
	case Run, Takeover, Abandon, Broken: // another owner is between two writes
		d.Verdict, d.RetryAfter, d.CompleteKey = Busy, time.Second, false
	}
	e.tidyClaim(ctx, a, d) // whoever settled the guard may not know of this claim
	return d, nil
}

// Transition moves a guard with retries and a read-back: after a lost COMMIT answer
// it is asked again, and the guard's ChangedBy tells whether the first one
// landed. Moved is then true for the settler that moved it, however it learned of
// it.
//
// Attempts use it through Finish and Unknown; resolvers and webhooks, which act on
// evidence, call it themselves.
func (e *Engine) Transition(ctx context.Context, s TransitionParams) (TransitionResult, error) {
	r := Request{GuardID: s.ID}
	if s.Complete != nil {
		r.Scope = s.Complete.Scope
	}
	return e.transition(ctx, r, s)
}

func (e *Engine) transition(ctx context.Context, r Request, s TransitionParams) (TransitionResult, error) {
	ctx, cancel := e.writeContext(ctx)
	defer cancel()
	var out TransitionResult
	lost := false
	err := e.retry(ctx, r, func() (err error) {
		out, err = e.store.Transition(ctx, s)
		lost = lost || core.OutcomeOf(err) == core.Unknown
		return err
	})
	if err != nil {
		return TransitionResult{}, notRecorded(err)
	}
	out.Moved = out.Moved || lost && s.landed(out.Guard)
	return out, nil
}

// notRecorded says that the effect stands and nobody recorded it, or that nobody
// knows whether it is recorded.
func notRecorded(err error) error {
	hint := "send it again with the same key"
	if refusedAsSuch(err) {
		hint = "a repeat cannot help: what was to be recorded is not valid"
	}
	return &core.Error{Code: core.CodeUnknown, RetryAfter: time.Second, Message: "the outcome could not be recorded", Hint: hint, Err: err}
}

// refusedAsSuch reports that a store refused a settlement for good.
func refusedAsSuch(err error) bool {
	return core.OutcomeOf(err) == core.NotDone && core.CodeOf(err) == core.CodeInvalid
}

// Lease takes an UNKNOWN guard, or a PENDING one whose owner is stale, for a
// resolver: it becomes UNKNOWN and the token's until now + lease. False when
// somebody else was faster.
func (e *Engine) Lease(ctx context.Context, g Guard, token string, lease time.Duration) (Guard, bool, error) {
	now, err := e.ask(ctx, g, token, lease)
	if err != nil || now == nil || now.Owner != token {
		return Guard{}, false, err
	}
	return *now, true, nil
}

// ask makes a guard whose owner is gone UNKNOWN and the token's, who does not run it. It
// returns the guard that is there then.
func (e *Engine) ask(ctx context.Context, g Guard, token string, lease time.Duration) (*Guard, error) {
	var seen Seen
	err := e.retry(ctx, Request{Scope: g.Scope, GuardID: g.ID}, func() (err error) {
		now := e.config.Clock.Now()
		seen, err = e.store.TakeOver(ctx, TakeOverParams{Scope: g.Scope, GuardID: g.ID, Fingerprint: g.Fingerprint, GuardFrom: g.Owner,
			Owner: token, Now: now, Until: now.Add(lease), Margin: e.config.Margin, To: Unknown, GuardOnly: true})
		return err
	})
	return seen.Guard, err
}

// Rewrite gives a claim that is still a pointer, or whose owner is stale, the
// final answer of its guard. It reports whether the claim changed.
func (e *Engine) Rewrite(ctx context.Context, g Guard, answer Response) (bool, error) {
	ctx, cancel := e.writeContext(ctx)
	defer cancel()
	now := e.config.Clock.Now()
	seen, err := e.store.Get(ctx, GetParams{Scope: g.Scope, GuardID: g.ID, Now: now})
	if err != nil || seen.Key == nil || !g.State.Final() {
		return false, err
	}
	c := seen.Key
	if !c.Fingerprint.Same(g.Fingerprint) {
		return false, nil // a reused key's; see Next
	}
	answer.State = g.State
	done := Completion{Scope: g.Scope, Owner: c.Owner, Response: &answer, ExpiresAt: c.ExpiresAt}
	switch {
	case c.State == Complete && c.Response == nil:
	case c.State == InProgress && clock.Stale(c.Until, now, e.config.Margin):
		done.ExpiresAt = now.Add(e.config.ResponseTTL)
	default:
		return false, nil
	}
	return e.store.Complete(ctx, done)
}

// writeContext lets a write outlive its caller, for a bounded time.
func (e *Engine) writeContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return e.config.Clock.WithTimeout(context.WithoutCancel(ctx), e.config.WriteTimeout)
}
