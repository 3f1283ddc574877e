package effect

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

// New returns an engine on a store, or everything that is wrong with the
// configuration.
func New(store Store, config Config) (*Engine, error) {
	err := config.Validate()
	if store == nil {
		err = errors.Join(errors.New("effect: the store is nil"), err)
	}
	if err != nil {
		return nil, err
	}
	config = config.withDefaults()
	return &Engine{store: store, config: config, policy: Policy{Rerun: config.Rerun, Margin: config.Margin, Deadline: config.Deadline}}, nil
}

// Config returns the configuration with its defaults filled in.
func (e *Engine) Config() Config { return e.config }

// Request asks for one effect.
type Request struct {
	// Scope is whose key it is, and for what.
	Scope core.Scope
	// Fingerprint is the request's meaning: another one under the key is a Mismatch.
	Fingerprint core.Fingerprint
	// GuardID names the effect. Defaults to retryproof.DeriveScoped("effect", Scope).
	GuardID core.ID
	// Row is the business row to record before anything runs; nil for the generic
	// guard table.
	Row any
	// Transactional says that the store is part of a transaction of the caller's, which rolls
	// back the whole effect: Attempt.Key and Attempt.MarkSideEffect then panic.
	Transactional bool
	// Arrived is when the request arrived, from a trusted stamp. The lease ends at
	// Arrived + Deadline. Defaults to now.
	Arrived time.Time
	// Wait is how long to wait for another owner to finish, at most
	// Config.MaxWait, before "in progress" is said. An effect that is UNKNOWN is not
	// waited for. Defaults to 0.
	Wait time.Duration
	// Render makes the answer of a final guard whose claim has expired, so that
	// the claim can keep it again. Defaults to nothing: the claim stays a pointer.
	Render func(Guard) Response
}

// Begin claims the effect, or says why not. The attempt is not nil exactly when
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
func (e *Engine) Begin(ctx context.Context, r Request) (Decision, *Attempt, error) {
	now := e.config.Clock.Now()
	if r.Arrived.IsZero() {
		r.Arrived = now
	}
	if err := r.name(); err != nil {
		return Decision{}, nil, err
	}
	if r.Fingerprint.Version() == 0 {
		return Decision{}, nil, core.Reject(core.CodeInvalid, "the request has no fingerprint", nil)
	}
	a := &Attempt{engine: e, request: r, owner: entropy.Token(e.config.Rand), until: r.Arrived.Add(e.config.Deadline)}
	var seen Seen
	if err := e.claim(ctx, a, &seen); err != nil {
		return Decision{}, nil, e.giveUp(ctx, a, err)
	}
	return e.decide(ctx, a, seen)
}

// claim asks the store for the claim and the guard, as long as the request may still
// run.
func (e *Engine) claim(ctx context.Context, a *Attempt, seen *Seen) error {
	r := a.request
	return e.retry(ctx, r, func() (err error) {
		now := e.config.Clock.Now()
		if clock.TooLate(a.until, now) {
			return e.tooLate(r, core.NotDone)
		}
		*seen, err = e.store.Begin(ctx, BeginParams{Scope: r.Scope, GuardID: r.GuardID, Fingerprint: r.Fingerprint,
			Owner: a.owner, Now: now, Until: a.until, Keep: e.config.ResponseTTL, Row: r.Row})
		a.doubt = a.doubt || core.OutcomeOf(err) == core.Unknown
		return err
	})
}

// giveUp ends a request that could not be decided. What it may have left behind, or what
// may still land, is taken back, so that no claim blocks the retry (case 28). That
// nothing is found proves nothing: the caller is told that it is not known (case 57).
func (e *Engine) giveUp(ctx context.Context, a *Attempt, err error) error {
	if !a.doubt {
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
func (e *Engine) undo(ctx context.Context, a *Attempt) bool {
	if a.kept {
		return false
	}
	ctx, cancel := e.writeContext(ctx)
	defer cancel()
	gone, err := e.release(ctx, a)
	return err == nil && gone
}

// release fences the attempt's owner, never the key: see Store.Release.
func (e *Engine) release(ctx context.Context, a *Attempt) (gone bool, err error) {
	err = e.retry(ctx, a.request, func() (err error) {
		now := e.config.Clock.Now()
		gone, err = e.store.Release(ctx, ReleaseParams{Scope: a.request.Scope, GuardID: a.request.GuardID, Owner: a.owner,
			Now: now, Until: now.Add(e.config.ResponseTTL)})
		return err
	})
	return gone, err
}

// tooLate is NotDone only for the first request with its key: a repeat that comes too
// late says nothing of the one before.
func (e *Engine) tooLate(r Request, known core.Outcome) error {
	e.saw(ObservedTooLate, r)
	hint := "keep the key and send it again"
	if known == core.NotDone {
		hint = "nothing ran; send it again with the same key"
	}
	return &core.Error{Outcome: known, Code: core.CodeTooLate, Message: "the request waited longer than its deadline", Hint: hint}
}

// name gives the effect its default id, and refuses a scope that is not valid.
func (r *Request) name() error {
	if r.GuardID == "" {
		r.GuardID = core.DeriveScoped("effect", r.Scope)
	}
	return r.Scope.Valid()
}

// shortestPoll is the least pause after which a waiting repeat looks again; it grows with the time
// that the owner has worked.
const shortestPoll = 50 * time.Millisecond

// decide follows the machine until the request has an answer or may run. Each
// takeover that loses its race reads what the winner wrote; the bound only stops
// a store that never agrees with itself.
func (e *Engine) decide(ctx context.Context, a *Attempt, seen Seen) (Decision, *Attempt, error) {
	waitUntil := e.config.Clock.Now().Add(min(a.request.Wait, e.config.MaxWait))
	for step := 0; step < 8+e.config.Retries; {
		now := e.config.Clock.Now()
		d := Next(seen, a.owner, a.request.Fingerprint, now, e.policy)
		late := clock.TooLate(a.until, now)
		var err error
		switch {
		case d.Verdict == Run && !late:
			return e.run(a, d)
		case d.Verdict == Run && !a.tookOver:
			err = e.tooLate(a.request, core.NotDone)
			if !e.undo(ctx, a) || a.doubt {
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
func (e *Engine) answer(ctx context.Context, a *Attempt, d Decision) (Decision, *Attempt, error) {
	if (d.Verdict == Mismatch || d.Verdict == Voided) && mine(d.Key, a.owner) {
		e.undo(ctx, a)
	}
	e.tidyClaim(ctx, a, d)
	e.saw(observedAs[d.Verdict], a.request)
	return d, nil, nil
}

func (e *Engine) run(a *Attempt, d Decision) (Decision, *Attempt, error) {
	a.guard = *d.Guard
	if a.adopted {
		e.saw(ObservedTakeover, a.request)
	} else {
		e.saw(ObservedFirst, a.request)
	}
	return d, a, nil
}

// takeOver adopts an effect whose owner's lease is stale, or a key that was released, on
// the condition that nothing changed since it was read.
func (e *Engine) takeOver(ctx context.Context, a *Attempt, d Decision, seen *Seen) error {
	ask := TakeOverParams{Scope: a.request.Scope, GuardID: a.request.GuardID, Fingerprint: a.request.Fingerprint,
		Owner: a.owner, Margin: e.config.Margin, Until: a.until, Keep: e.config.ResponseTTL, To: Pending, Run: true, Row: a.request.Row, Insert: d.Guard == nil}
	if c := seen.Key; c != nil {
		ask.ClaimFrom = c.Owner
		ask.GuardOnly = d.Key == nil && c.State != Released // another request's; see Next
	}
	ran := !ask.Insert || pointer(d.Key) // without a guard the vanished owner had not run
	a.kept = a.kept || ran
	if d.Guard != nil {
		ask.GuardFrom, ask.To = d.Guard.Owner, d.Guard.State
	}
	err := e.retry(ctx, a.request, func() (err error) {
		ask.Now = e.config.Clock.Now()
		*seen, err = e.store.TakeOver(ctx, ask)
		a.doubt = a.doubt || core.OutcomeOf(err) == core.Unknown
		return err
	})
	a.adopted = err == nil && seen.Guard != nil && seen.Guard.Owner == a.owner
	a.tookOver = a.adopted && ran
	return err
}

// abandon makes what a vanished owner left UNKNOWN, since nobody may run it again. If
// that owner was only slow it can still say how it ended: nobody has run since.
func (e *Engine) abandon(ctx context.Context, a *Attempt, d Decision, seen *Seen) (err error) {
	if seen.Guard, err = e.ask(ctx, *d.Guard, a.owner, 0); err != nil || seen.Guard == nil || seen.Guard.Owner != a.owner {
		return err
	}
	e.saw(ObservedAbandon, a.request)
	s := a.unknown()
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
func (e *Engine) look(ctx context.Context, a *Attempt, seen *Seen) error {
	return e.retry(ctx, a.request, func() (err error) {
		*seen, err = e.store.Get(ctx, GetParams{Scope: a.request.Scope, GuardID: a.request.GuardID, Now: e.config.Clock.Now()})
		return err
	})
}

// tidyClaim ends a claim that nobody else will end. While the guard stays, UNKNOWN or
// final, the claim is completed with what it says: the record of an expired key, or of
// an owner that died after settling. While another owner works on it (Busy) the guard
// may still be released, and a pointer would then block the key: the asker's own claim
// is given back. Failing is harmless: the next repeat does it, or the claim goes stale.
func (e *Engine) tidyClaim(ctx context.Context, a *Attempt, d Decision) {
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
	if d.Verdict == Replay && d.Guard != nil && a.request.Render != nil {
		answer := a.request.Render(*d.Guard)
		answer.State = d.Guard.State
		done.Response = &answer
	}
	_, _ = e.store.Complete(ctx, done)
}

// retry asks again after a conflict or a lost answer: every store method may be
// repeated with the same arguments.
func (e *Engine) retry(ctx context.Context, r Request, ask func() error) error {
	return backoff.Retry(ctx, e.config.Clock, e.config.Rand, e.config.Retries, ask, func() { e.saw(ObservedLostCommit, r) })
}

func (e *Engine) saw(what string, r Request) {
	e.config.Observe(Observation{What: what, GuardID: string(r.GuardID), Endpoint: r.Scope.Endpoint})
}

// observedAs is how the verdicts are counted that answer a request.
var observedAs = map[Verdict]string{Replay: ObservedReplay, NotFinal: ObservedNotFinal, Busy: ObservedBusy, Mismatch: ObservedMismatch, Voided: ObservedVoid}

// unavailable says that nothing is known of the effect: this request ran nothing, an
// earlier one may have. What is wrong with the request itself stays what it is.
func unavailable(err error) error {
	message, code := "the durable record cannot be reached", core.CodeUnavailable
	var e *core.Error
	switch c := core.CodeOf(err); {
	case c == core.CodeInvalid || c == core.CodeLimitExceeded:
		return err
	case errors.As(err, &e) && c == core.CodeTooLate:
		message, code, err = e.Message, c, nil // its hint speaks of this request alone
	}
	return &core.Error{Code: code, RetryAfter: time.Second, Message: message, Hint: "keep the key and send it again", Err: err}
}
