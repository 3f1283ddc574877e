package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
)

// Resolver finishes operations whose outcome is unknown or whose owner has crashed. It acts only
// on evidence, so an operation may stay UNKNOWN until an operator resolves it.
//
// If it crashes, its lease expires and another resolver repeats the query. Any number of resolvers
// may share a database, and RunOnce may be called concurrently.
type Resolver struct {
	Engine  *Engine
	Records Records

	// Query determines the outcome at the provider. An error means that it is still unknown.
	Query func(ctx context.Context, g Guard) (Finding, error)

	Rate        float64       // queries per second
	Lease       time.Duration // bounds one query
	Backoff     backoff.Doubling
	AlertAfter  int  // failed queries before an operator is alerted
	SkipPending bool // leave crashed PENDING operations to their clients' retries

	mu        sync.Mutex
	nextQuery time.Time // when Rate allows the next query
}

const resolverBatch = 20

// RunOnce queries one batch of due operations and returns how many it resolved.
func (r *Resolver) RunOnce(ctx context.Context) (int, error) {
	if r.throttled() {
		return 0, nil
	}
	due, err := r.due(ctx)
	if err != nil {
		return 0, err
	}

	resolved := 0
	var errs []error
	for _, g := range due {
		if !r.awaitTurn(ctx) {
			break
		}

		done, err := r.resolve(ctx, g)
		if done {
			resolved++
		}
		errs = append(errs, err)
	}
	return resolved, errors.Join(errs...)
}

func (r *Resolver) throttled() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.Engine.config.Clock.Now().Before(r.nextQuery)
}

func (r *Resolver) interval() time.Duration { return time.Duration(float64(time.Second) / r.Rate) }

// awaitTurn reserves the next query that Rate allows and waits for it. It reports false on cancellation.
func (r *Resolver) awaitTurn(ctx context.Context) bool {
	c := r.Engine.config.Clock
	now := c.Now()

	r.mu.Lock()
	wait := max(r.nextQuery.Sub(now), 0)
	r.nextQuery = now.Add(wait + r.interval())
	r.mu.Unlock()

	return ctx.Err() == nil && (wait == 0 || c.Sleep(ctx, wait) == nil)
}

// returnTurn gives back a reservation that was not used for a query.
func (r *Resolver) returnTurn() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.nextQuery = r.nextQuery.Add(-r.interval())
}

func (r *Resolver) due(ctx context.Context) (due []Guard, err error) {
	ctx, cancel := r.Engine.writeContext(ctx)
	defer cancel()

	now := r.Engine.config.Clock.Now()
	// Inputs are read with the lease. Of the binary columns, only the index key is needed here.
	err = r.Records.Unresolved(ctx, len(r.Records.queue()), func(g Guard, at time.Time) bool {
		if at.After(now) {
			return false
		}
		if clock.Stale(g.Until, now, r.Engine.config.Margin) && (g.State == Unknown || !r.SkipPending) {
			due = append(due, g)
		}
		return len(due) < resolverBatch
	})
	return due, err
}

// resolve leases one operation, queries the provider and records the result.
func (r *Resolver) resolve(ctx context.Context, listed Guard) (bool, error) {
	e := r.Engine
	owner := "resolver-" + entropy.Token(e.config.Rand)
	g, err := e.lease(ctx, listed, owner, r.Lease)
	if err != nil {
		return false, err
	}
	if g == nil || g.Owner != owner {
		r.returnTurn()
		e.observe(ObservedSuperseded, listed.ID)
		return false, nil
	}

	e.observe(ObservedRecoveryAttempt, g.ID)
	f, err := r.query(ctx, *g)
	if err != nil || !f.decisive() {
		return false, r.reschedule(ctx, *g, f, err)
	}

	// Not fenced: the finding is evidence even if the lease has expired in the meantime.
	out, err := e.Transition(ctx, f.transition(g.ID, owner, e.config.Clock.Now()))
	if _, failed := errors.AsType[*HookError](err); failed {
		return false, errors.Join(err, r.reschedule(ctx, *g, f, err))
	}
	if err != nil {
		return false, err
	}
	if !out.Moved && out.Guard != nil && out.Guard.savedSuccessRefutes(f.State) {
		return false, r.reschedule(ctx, *g, Finding{}, errors.New("the provider has contradicted its earlier success"))
	}
	if !out.Moved {
		e.observe(ObservedSuperseded, g.ID)
		return false, nil
	}

	e.observe(ObservedRecovered, g.ID)
	return true, e.cacheResult(ctx, *out.Guard)
}

// query converts a panic to an error. The input is stored, so the panic would recur on every restart.
func (r *Resolver) query(ctx context.Context, g Guard) (f Finding, err error) {
	// After the lease, an operator may have resolved the operation, so the call must not be repeated.
	c := r.Engine.config.Clock
	if clock.TooLate(g.Until, c.Now()) {
		return Finding{}, errLeaseExpired
	}

	ctx, cancel := c.WithTimeout(ctx, g.Until.Sub(c.Now()))
	defer cancel()
	defer func() {
		if value := recover(); value != nil {
			err = errors.New("panic: " + clip.Panic(value))
		}
	}()
	return r.Query(ctx, g)
}

// reschedule releases the lease and sets the time of the next query.
func (r *Resolver) reschedule(ctx context.Context, g Guard, f Finding, cause error) error {
	e := r.Engine
	e.observe(ObservedStillUnknown, g.ID)

	now := e.config.Clock.Now()
	s := requeue(g.ID, g.Owner, now)
	s.NextAt = now.Add(r.Backoff.Drawn(g.Tries, e.config.Rand))
	s.Cause, s.Halt = cause, errors.Is(cause, core.ErrEnded)
	if g.noteWait(cause); g.Waiting(now) {
		// Backoff has grown during the wait, and must not delay the attempts that end it.
		latest := now.Add(max(g.WaitUntil.Sub(now), waitGrace/10))
		s.NextAt = slices.MinFunc([]time.Time{s.NextAt, latest}, time.Time.Compare)
	}
	if f.Save != nil {
		s.SavedState, s.SavedReply = f.State, f.Save()
	}

	// Tries includes the retries of clients, which do not back off.
	overdue := now.Sub(g.CreatedAt) >= r.Backoff.AtLeast(r.AlertAfter, r.Backoff.Max)

	switch {
	case f.Mismatch != "":
		s.Note = f.conflict(g.Owner, now)
	case g.Tries >= r.AlertAfter && overdue && !g.Waiting(now):
		detail := fmt.Sprintf("unresolved after %d recovery attempts; last error: %v", g.Tries, cause)
		s.Note = func(current *Guard) *Evidence {
			if current.State.Final() {
				return nil
			}
			return NewEvidence(EvidenceAlert, "", g.Owner, detail, now)
		}
	}
	_, err := e.Transition(ctx, s)
	return err
}

// requeue returns the transition that releases owner's lease on an UNKNOWN operation.
func requeue(id core.ID, owner string, now time.Time) TransitionParams {
	return TransitionParams{ID: id, From: []State{Unknown}, To: Unknown, By: owner, Fenced: true, Now: now, NextAt: now}
}

// Resolve records a manual resolution of an UNKNOWN operation. Repeating it is not an error.
//
// FAILED and VOID first take the lease, because a query in flight may be repeating the call.
func (r *Resolver) Resolve(ctx context.Context, id core.ID, f Finding, by, reason string) error {
	e := r.Engine
	if err := r.leaseFor(ctx, id, by, f.State != Succeeded); err != nil {
		return err
	}

	s := f.transition(id, by, e.config.Clock.Now())
	s.From, s.Fenced, s.Manual = []State{Unknown}, f.State != Succeeded, true
	s.Evidence = NewEvidence(EvidenceResolution, "", by, reason, s.Now)
	s.Note = func(g *Guard) *Evidence {
		if !s.Moves(g) || !g.savedSuccessRefutes(f.State) {
			return nil
		}
		return f.conflict(by, s.Now)(g)
	}

	out, err := e.Transition(ctx, s)
	switch {
	case err != nil:
		return err
	case s.landed(out.Guard):
	case out.Guard != nil && f.State == Void && out.Guard.savedSuccessRefutes(Void):
		return errVoidAfterSuccess
	default:
		return notUnknown(out.Guard)
	}
	if g := out.Guard; f.Reference != "" && f.Reference != g.Reference {
		message := fmt.Sprintf("the operation is already %s with reference %q; nothing was changed", g.State, g.Reference)
		return core.Reject(core.CodeStateChanged, message, nil)
	}

	if out.Moved {
		e.observe(ObservedResolved, id)
	}
	_ = e.cacheResult(ctx, *out.Guard) // on failure, retries read the guard
	return nil
}

var errVoidAfterSuccess = &core.Error{
	Outcome: core.NotDone,
	Code:    core.CodeStateChanged,
	Message: "the provider has reported a success, and only the commit step is failing",
	Hint:    "fix that step, or undo the call at the provider and resolve the operation as FAILED",
}

// RetryNow makes an UNKNOWN operation due immediately.
func (r *Resolver) RetryNow(ctx context.Context, id core.ID, by string) error {
	if err := r.leaseFor(ctx, id, by, true); err != nil {
		return err
	}

	s := requeue(id, by, r.Engine.config.Clock.Now())
	s.Manual = true
	s.Evidence = NewAction(by, "requested a recovery attempt", s.Now)
	out, err := r.Engine.Transition(ctx, s)
	if err == nil && !out.Moved {
		err = notUnknown(out.Guard)
	}
	return err
}

// leaseFor leases an operation to an operator: a PENDING one whose owner has crashed, which makes it
// UNKNOWN, and an UNKNOWN one if exclusive is set. The following transition rejects other states.
func (r *Resolver) leaseFor(ctx context.Context, id core.ID, by string, exclusive bool) error {
	e := r.Engine
	ctx, cancel := e.writeContext(ctx)
	defer cancel()

	g, err := r.Records.Find(ctx, id)
	if err == nil && g != nil && (g.State == Pending || g.State == Unknown && exclusive) {
		g, err = e.lease(ctx, *g, by, r.Lease)
	}
	if err != nil || !exclusive || g == nil || g.State != Unknown || g.Owner == by {
		return err
	}
	return &core.Error{
		Outcome:    core.NotDone,
		Code:       core.CodeInProgress,
		Message:    "a recovery attempt for this operation is in progress",
		Hint:       "nothing was changed; try again",
		RetryAfter: retryDelay(g.Until, e.config.Clock.Now(), r.Lease, e.config.Margin),
	}
}

func notUnknown(g *Guard) error {
	if g == nil {
		return ErrNotFound
	}
	return core.Reject(core.CodeStateChanged, fmt.Sprintf("the operation is %s, not UNKNOWN; nothing was changed", g.State), nil)
}
