package engine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
)

// Resolver finishes operations whose outcome is unknown or whose owner has crashed. It queries the
// provider and never guesses an outcome, so an operation may stay UNKNOWN until an operator
// resolves it.
//
// If it crashes, its lease expires and another resolver repeats the query. Any number of resolvers
// may share a database, and RunOnce may be called concurrently.
type Resolver struct {
	Engine  *Engine
	Records Records

	// Query determines an operation's outcome at the provider. An error leaves the outcome unknown.
	Query func(ctx context.Context, g Guard) (Finding, error)

	Rate    float64       // maximum number of provider queries (calls of Query) per second
	Lease   time.Duration // how long an operation is leased for one call of Query; also its timeout
	Backoff backoff.Doubling

	// AlertAfter is the number of inconclusive recovery attempts before an operator is alerted.
	AlertAfter int

	mu         sync.Mutex
	unreadable map[retrytype.ID]time.Time // operations that this process leaves to others, and until when
	nextQuery  time.Time                  // when Rate allows the next query
}

const resolverBatch = 20

// RunOnce queries the provider about one batch of operations whose recovery is due, and returns how
// many it resolved.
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

// awaitTurn waits until the rate limit, Resolver.Rate, allows another query, and reserves that
// query. It reports false if ctx is canceled.
func (r *Resolver) awaitTurn(ctx context.Context) bool {
	c := r.Engine.config.Clock
	now := c.Now()

	r.mu.Lock()
	wait := max(r.nextQuery.Sub(now), 0)
	r.nextQuery = now.Add(wait + r.interval())
	r.mu.Unlock()

	return ctx.Err() == nil && (wait == 0 || c.Sleep(ctx, wait) == nil)
}

// returnTurn cancels a reservation made by awaitTurn, so that a query that was never sent does not
// count against the rate limit.
func (r *Resolver) returnTurn() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.nextQuery = r.nextQuery.Add(-r.interval())
}

func (r *Resolver) due(ctx context.Context) (due []Guard, err error) {
	ctx, cancel := r.Engine.writeContext(ctx)
	defer cancel()

	now := r.Engine.config.Clock.Now()
	// Skip large values. The input is read later, when the lease is taken.
	err = r.Records.Unresolved(ctx, maxEvidenceName, func(g Guard, at time.Time) bool {
		if at.After(now) {
			return false
		}
		if clock.Stale(g.Until, now, r.Engine.config.Margin) && !r.leftToOthers(g.ID, now) {
			due = append(due, g)
		}
		return len(due) < resolverBatch
	})
	return due, err
}

// resolve leases one operation, queries the provider for its outcome and records it. It reports
// whether that finished the operation.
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
		return false, r.reschedule(ctx, *g, Finding{}, errors.New("the provider now reports a failure for a call that it earlier reported as successful"))
	}
	if !out.Moved {
		e.observe(ObservedSuperseded, g.ID)
		return false, nil
	}

	e.observe(ObservedRecovered, g.ID)
	return true, e.cacheResult(ctx, *out.Guard)
}

// query calls r.Query within the lease on g. It converts a panic to an error, because the input is
// stored and would otherwise crash the process again after every restart.
func (r *Resolver) query(ctx context.Context, g Guard) (f Finding, err error) {
	// After the lease, an operator may have resolved the operation, so the call must not be repeated.
	c := r.Engine.config.Clock
	if clock.TooLate(g.Until, c.Now()) {
		return Finding{}, errLeaseExpired
	}

	ctx, cancel := c.WithTimeout(core.WithValuesOf(ctx), g.Until.Sub(c.Now()))
	defer cancel()
	defer func() {
		if value := recover(); value != nil {
			err = errors.New("panic: " + clip.Panic(value))
		}
	}()
	return r.Query(ctx, g)
}

// reschedule ends a recovery attempt that left the operation UNKNOWN. It releases the lease,
// schedules the next attempt and saves the provider's reply, if any. It opens a [Conflict] if
// f.Mismatch is set, and otherwise alerts an operator if too many attempts have failed.
func (r *Resolver) reschedule(ctx context.Context, g Guard, f Finding, cause error) error {
	e := r.Engine
	e.observe(ObservedStillUnknown, g.ID)

	now := e.config.Clock.Now()
	s := requeue(g.ID, g.Owner, now)
	s.NextAt = now.Add(r.Backoff.Drawn(g.Tries, e.config.Rand))
	s.Cause, s.Halt = cause, errors.Is(cause, core.ErrEnded)
	if s.WaitUntil = f.WaitUntil; !s.WaitUntil.IsZero() {
		g.WaitUntil = s.WaitUntil
	}
	if g.Waiting(now) {
		// The backoff has grown during the expected wait; cap it, so that a check soon follows its end.
		latest := now.Add(max(g.WaitUntil.Sub(now), waitGrace/10))
		s.NextAt = slices.MinFunc([]time.Time{s.NextAt, latest}, time.Time.Compare)
	}
	if f.Save != nil {
		s.SavedState, s.SavedReply = f.State, f.Save()
	}

	// Require elapsed time too, because Tries includes client retries, which do not back off.
	overdue := now.Sub(g.CreatedAt) >= r.Backoff.AtLeast(r.AlertAfter, r.Backoff.Max)

	switch {
	case f.Mismatch != "":
		s.Note = f.conflict(g.Owner, now)
	case errors.Is(cause, ErrUnreadable):
		s.NextAt = now
		s.Note = alert("unreadable", g.Owner, ErrUnreadable.Error()+"; deploy one that can", now)
		r.leaveToOthers(g.ID, now)
	case g.Tries >= r.AlertAfter && overdue && !g.Waiting(now):
		s.Note = alert("", g.Owner, fmt.Sprintf("unresolved after %d recovery attempts", g.Tries), now)
	}
	_, err := e.Transition(ctx, s)
	return err
}

// alert returns a TransitionParams.Note that alerts an operator once, unless the operation has
// finished. The audit trail is permanent, so detail must not quote an error.
func alert(name, by, detail string, now time.Time) func(*Guard) *Evidence {
	return func(g *Guard) *Evidence {
		if g.State.Final() {
			return nil
		}
		return NewEvidence(EvidenceAlert, name, by, detail, now)
	}
}

// ErrUnreadable is wrapped by the error of a Query that cannot decode the operation's record.
var ErrUnreadable = errors.New("this release cannot read the stored operation")

// unreadablePause is how long a process leaves an operation that it cannot read to other replicas.
const unreadablePause = time.Minute

// leaveToOthers makes this process skip an operation that stays due, so that a replica of another
// release gets it without a backoff. Rate bounds the number of entries.
func (r *Resolver) leaveToOthers(id retrytype.ID, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.unreadable == nil {
		r.unreadable = map[retrytype.ID]time.Time{}
	}
	maps.DeleteFunc(r.unreadable, func(_ retrytype.ID, until time.Time) bool { return until.Before(now) })
	r.unreadable[id] = now.Add(unreadablePause)
}

func (r *Resolver) leftToOthers(id retrytype.ID, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.unreadable[id].After(now)
}

// requeue returns the transition that releases owner's lease on an UNKNOWN operation.
func requeue(id retrytype.ID, owner string, now time.Time) TransitionParams {
	return TransitionParams{ID: id, From: []retrytype.State{Unknown}, To: Unknown, By: owner, Fenced: true, Now: now, NextAt: now}
}

// Resolve records an operator's decision on the outcome of an UNKNOWN operation, or of a PENDING
// one whose lease has expired. Repeating the decision is not an error.
//
// For FAILED and VOID it first acquires the operation's lease, because a running recovery attempt
// may be repeating the external call.
func (r *Resolver) Resolve(ctx context.Context, id retrytype.ID, f Finding, by, reason string) error {
	e := r.Engine
	if err := r.leaseFor(ctx, id, by, f.State != Succeeded); err != nil {
		return err
	}

	s := f.transition(id, by, e.config.Clock.Now())
	s.From, s.Fenced, s.Manual = []retrytype.State{Unknown}, f.State != Succeeded, true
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

// leaseFor gives an operator the lease on an operation before a manual action, provided that the
// previous lease has expired. A PENDING operation is leased and becomes UNKNOWN. An UNKNOWN one is
// leased only if exclusive is set. For a finished operation it does nothing, and the caller must
// reject the action.
func (r *Resolver) leaseFor(ctx context.Context, id retrytype.ID, by string, exclusive bool) error {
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
	return &retrytype.Error{
		Outcome:    retrytype.NotDone,
		Code:       retrytype.CodeInProgress,
		Message:    "a recovery attempt for this operation is in progress",
		Hint:       "nothing was changed; try again",
		RetryAfter: retryDelay(g.Until, e.config.Clock.Now(), r.Lease, e.config.Margin),
	}
}

func notUnknown(g *Guard) error {
	if g == nil {
		return ErrNotFound
	}
	return retrytype.Reject(retrytype.CodeStateChanged, fmt.Sprintf("the operation is %s, not UNKNOWN; nothing was changed", g.State), nil)
}
