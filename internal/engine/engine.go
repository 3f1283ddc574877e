package engine

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
)

// Engine runs effects once. It keeps nothing in memory: any number of engines in
// any number of processes may share a store. Safe for concurrent use.
type Engine struct {
	store  Store
	config Config
	policy Policy
}

// New returns an engine on a store.
func New(store Store, config Config) *Engine {
	policy := Policy{Rerun: config.Rerun, Margin: config.Margin, Deadline: config.Deadline}
	return &Engine{store: store, config: config, policy: policy}
}

// Request is a validated request to run an operation.
type Request struct {
	Scope       core.Scope
	Fingerprint core.Fingerprint
	GuardID     core.ID
	Input       []byte

	Prepare Hook // optional; runs when the guard is inserted
	Abort   Hook // optional; runs when the guard is released

	Arrived time.Time     // start of the lease; defaults to now, and is never later
	Wait    time.Duration // how long to wait for another live owner before reporting Busy
}

// begin claims the effect, or says why not. The attempt is not nil exactly when
// the verdict is Run; the caller then runs and ends it with Finish, Unknown or
// Release. Other verdicts are Replay, NotFinal, Busy, Mismatch and Voided.
//
// A request whose own deadline has passed, while it waited or while the store was
// slow, is answered but never runs.
//
// An error says that this request ran nothing. It is NotDone only when no other can
// have run either: CodeInvalid, CodeLimitExceeded when a condition of the row fails, or
// CodeTooLate when the request was the first with its key and was taken back. It is
// Unknown when an earlier request may have run, or what this one recorded may still land
// and be swept: CodeUnavailable when the records do not answer, CodeTooLate when the
// request is older than its deadline, CodeUnknown when a write of this one had no answer.
// Keep the key and send it again.
func (e *Engine) begin(ctx context.Context, r Request) (Decision, *attempt, error) {
	now := e.config.Clock.Now()
	if r.Arrived.IsZero() || r.Arrived.After(now) {
		r.Arrived = now
	}
	a := &attempt{request: r, owner: entropy.Token(e.config.Rand), until: r.Arrived.Add(e.config.Deadline)}
	var seen Seen
	if err := e.claim(ctx, a, &seen); err != nil {
		return Decision{}, nil, e.giveUp(ctx, a, err)
	}
	return e.decide(ctx, a, seen)
}

// claim asks the store for the claim and the guard, as long as the request may still
// run.
func (e *Engine) claim(ctx context.Context, a *attempt, seen *Seen) error {
	r := a.request
	return e.retry(ctx, r.GuardID, func(ctx context.Context) (err error) {
		now := e.config.Clock.Now()
		if clock.TooLate(a.until, now) {
			return e.tooLate(r, core.NotDone)
		}
		*seen, err = e.store.Begin(ctx, BeginParams{Scope: r.Scope, GuardID: r.GuardID, Fingerprint: r.Fingerprint,
			Owner: a.owner, Now: now, Until: a.until, Keep: e.config.ResponseTTL, Input: r.Input, Prepare: r.Prepare})
		a.unconfirmed = a.unconfirmed || core.OutcomeOf(err) == core.Unknown
		return err
	})
}

// giveUp ends a request that could not be decided. What it may have left behind, or what
// may still land, is taken back, so that no claim blocks the retry (case 28). That
// nothing is found proves nothing: the caller is told that it is not known (case 57).
func (e *Engine) giveUp(ctx context.Context, a *attempt, err error) error {
	if !a.unconfirmed {
		return unavailable(err)
	}
	e.undo(ctx, a)
	return perhapsRecorded(err)
}

// perhapsRecorded says that the guard may be there, or may still come: a takeover or the
// sweep will run it. The caller must keep the key.
func perhapsRecorded(err error) error {
	return &core.Error{Code: core.CodeUnknown, RetryAfter: time.Second, Err: err,
		Message: "it is not known yet whether the request was recorded", Hint: "keep the key and send it again"}
}

// undo takes back what this attempt claimed, on the condition that it is still
// its own, and reports whether its guard is gone. Failing leaves a claim that goes
// stale.
func (e *Engine) undo(ctx context.Context, a *attempt) bool {
	if a.inherited {
		return false
	}
	gone, err := e.release(ctx, a)
	return err == nil && gone
}

// release fences the attempt's owner, never the key: see Store.Release.
func (e *Engine) release(ctx context.Context, a *attempt) (gone bool, err error) {
	err = e.retry(ctx, a.request.GuardID, func(ctx context.Context) (err error) {
		now := e.config.Clock.Now()
		gone, err = e.store.Release(ctx, ReleaseParams{Scope: a.request.Scope, GuardID: a.request.GuardID, Owner: a.owner,
			Now: now, Until: now.Add(e.config.ResponseTTL), Abort: a.request.Abort})
		return err
	})
	return gone, err
}

// tooLate is NotDone only for the first request with its key: a repeat that comes too
// late says nothing of the one before.
func (e *Engine) tooLate(r Request, known core.Outcome) error {
	e.saw(ObservedTooLate, r.GuardID)
	hint := "keep the key and send it again"
	if known == core.NotDone {
		hint = "nothing ran; send it again with the same key"
	}
	return &core.Error{Outcome: known, Code: core.CodeTooLate, Message: "the request waited longer than its deadline", Hint: hint}
}

// shortestPoll is the least pause after which a waiting repeat looks again; it grows with the time
// that the owner has worked.
const shortestPoll = 50 * time.Millisecond

// decide follows the machine until the request has an answer or may run. Each
// takeover that loses its race reads what the winner wrote; the bound only stops
// a store that never agrees with itself.
func (e *Engine) decide(ctx context.Context, a *attempt, seen Seen) (Decision, *attempt, error) {
	waitUntil := e.config.Clock.Now().Add(a.request.Wait)
	start := ObservedFirst
	for step := 0; step < 8+storeRetries; {
		now := e.config.Clock.Now()
		d := Next(seen, a.owner, a.request.Fingerprint, now, e.policy)
		late := clock.TooLate(a.until, now)
		var err error
		switch {
		case d.Verdict == Run && !late:
			e.saw(start, a.request.GuardID)
			return d, a, nil
		case d.Verdict == Run && !a.inherited:
			err = e.tooLate(a.request, core.NotDone)
			if !e.undo(ctx, a) || a.unconfirmed {
				err = perhapsRecorded(err)
			}
			return Decision{}, nil, err
		case late && d.Guard == nil && d.Key == nil && d.Verdict != Voided: // the key is free, for a younger request
			return Decision{}, nil, e.tooLate(a.request, core.Unknown)
		case (d.Verdict == Run || d.Verdict == Takeover) && late: // for a younger request
			d.Verdict, d.CompleteKey, d.RetryAfter = Busy, false, AskAgain(a.until, now, e.config.Deadline, e.config.Margin)
			return e.answer(ctx, a, d)
		case d.Verdict == Takeover:
			step++
			start = ObservedTakeover
			err = e.takeOver(ctx, a, d, &seen)
		case d.Verdict == Abandon:
			step++
			err = e.abandon(ctx, a, d, &seen)
		case d.Verdict == Busy && now.Before(waitUntil):
			if err = e.config.Clock.Sleep(ctx, min(max(d.RetryAfter/8, shortestPoll), waitUntil.Sub(now))); err == nil {
				err = e.look(ctx, a, &seen)
			}
		case d.Verdict == Broken && seen.Key == nil: // the record is gone meanwhile
			step++
			err = e.claim(ctx, a, &seen)
		case d.Verdict == Broken:
			err = &core.Error{Code: core.CodeUnavailable, Message: "the claim points to a record that is not there"}
		default:
			return e.answer(ctx, a, d)
		}
		if err != nil {
			return Decision{}, nil, e.giveUp(ctx, a, err)
		}
	}
	return Decision{}, nil, e.giveUp(ctx, a, &core.Error{Code: core.CodeConflict, Message: "the record kept changing"})
}

// answer says what the record says. A claim that this request wrote for nothing,
// in place of one that had expired, must not stand in the way of others.
func (e *Engine) answer(ctx context.Context, a *attempt, d Decision) (Decision, *attempt, error) {
	if (d.Verdict == Mismatch || d.Verdict == Voided) && mine(d.Key, a.owner) {
		e.undo(ctx, a)
	}
	e.tidyClaim(ctx, a, d)
	e.saw(observedAs[d.Verdict], a.request.GuardID)
	return d, nil, nil
}

// takeOver adopts an effect whose owner's lease is stale, or a key that was released, on
// the condition that nothing changed since it was read.
func (e *Engine) takeOver(ctx context.Context, a *attempt, d Decision, seen *Seen) error {
	ask := TakeOverParams{Scope: a.request.Scope, GuardID: a.request.GuardID, Fingerprint: a.request.Fingerprint,
		Owner: a.owner, Margin: e.config.Margin, Until: a.until, Keep: e.config.ResponseTTL, To: Pending, Run: true, Input: a.request.Input, Prepare: a.request.Prepare, Insert: d.Guard == nil}
	if c := seen.Key; c != nil {
		ask.ClaimFrom = c.Owner
		ask.GuardOnly = d.Key == nil && c.State != Released // another request's; see Next
	}
	ran := !ask.Insert || pointer(d.Key) // without a guard the vanished owner had not run
	a.inherited = a.inherited || ran
	if d.Guard != nil {
		ask.GuardFrom, ask.To = d.Guard.Owner, d.Guard.State
	}
	err := e.retry(ctx, a.request.GuardID, func(ctx context.Context) (err error) {
		ask.Now = e.config.Clock.Now()
		*seen, err = e.store.TakeOver(ctx, ask)
		a.unconfirmed = a.unconfirmed || core.OutcomeOf(err) == core.Unknown
		return err
	})
	return err
}

// abandon makes what a vanished owner left UNKNOWN, since nobody may run it again. If
// that owner was only slow it can still say how it ended: nobody has run since.
func (e *Engine) abandon(ctx context.Context, a *attempt, d Decision, seen *Seen) (err error) {
	if seen.Guard, err = e.lease(ctx, *d.Guard, a.owner, 0); err != nil || seen.Guard == nil || seen.Guard.Owner != a.owner {
		return err
	}
	e.saw(ObservedAbandon, a.request.GuardID)
	s := e.unknown(a)
	if s.Complete = nil; d.Key != nil { // it stays the vanished owner's, who can still complete it
		s.Complete = &Completion{Scope: a.request.Scope, Owner: d.Key.Owner, ExpiresAt: s.Now.Add(e.config.ResponseTTL)}
	}
	out, err := e.Transition(ctx, s)
	if err == nil {
		seen.Guard = out.Guard
	}
	return err
}

// look reads the record.
func (e *Engine) look(ctx context.Context, a *attempt, seen *Seen) error {
	return e.retry(ctx, a.request.GuardID, func(ctx context.Context) (err error) {
		*seen, err = e.store.Get(ctx, GetParams{Scope: a.request.Scope, GuardID: a.request.GuardID, Now: e.config.Clock.Now()})
		return err
	})
}

// tidyClaim ends a claim that nobody else will end. While the guard stays, UNKNOWN or
// final, the claim is completed with what it says: the record of an expired key, or of
// an owner that died after settling. While another owner works on it (Busy) the guard
// may still be released, and a pointer would then block the key: the asker's own claim
// is given back. Failing is harmless: the next repeat does it, or the claim goes stale.
func (e *Engine) tidyClaim(ctx context.Context, a *attempt, d Decision) {
	if !d.CompleteKey || d.Key == nil {
		return
	}
	if d.Verdict == Busy && mine(d.Key, a.owner) {
		e.undo(ctx, a)
	}
	if d.Verdict != Replay && d.Verdict != NotFinal {
		return
	}
	done := Completion{Scope: a.request.Scope, Owner: d.Key.Owner, ExpiresAt: e.config.Clock.Now().Add(e.config.ResponseTTL)}
	if d.Guard != nil {
		done = done.from(d.Guard)
	}

	ctx, cancel := e.writeContext(ctx)
	defer cancel()
	_, _ = e.store.Complete(ctx, done)
}

// retry runs a store call, repeating it after a conflict or an unacknowledged COMMIT. The call is
// not canceled with ctx, so that a client that disconnects leaves no half-claimed key.
func (e *Engine) retry(ctx context.Context, id core.ID, call func(context.Context) error) error {
	ctx, cancel := e.writeContext(ctx)
	defer cancel()

	try := func() error { return call(ctx) }
	return backoff.Retry(ctx, e.config.Clock, e.config.Rand, storeRetries, try, func() { e.saw(ObservedLostCommit, id) })
}

func (e *Engine) saw(event string, id core.ID) { e.config.Observe(event, id) }

// observedAs is how the verdicts are counted that answer a request.
var observedAs = map[Verdict]string{Replay: ObservedReplay, NotFinal: ObservedNotFinal, Busy: ObservedBusy, Mismatch: ObservedMismatch, Voided: ObservedVoid}

// unavailable says that nothing is known of the effect: this request ran nothing, an
// earlier one may have. What is wrong with the request itself stays what it is.
func unavailable(err error) error {
	message, code := "the durable record cannot be reached", core.CodeUnavailable
	var e *core.Error
	switch c := core.CodeOf(err); {
	case c == core.CodeInvalid:
		return err
	case errors.As(err, &e) && c == core.CodeTooLate:
		message, code, err = e.Message, c, nil // its hint speaks of this request alone
	}
	return &core.Error{Code: code, RetryAfter: time.Second, Message: message, Hint: "keep the key and send it again", Err: err}
}
