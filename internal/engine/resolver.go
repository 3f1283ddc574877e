package engine

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
)

// Resolver runs an operation's background work. It makes the first call of SCHEDULED operations, and
// finishes those whose outcome is unknown or whose owner has crashed. It never guesses an outcome, so
// an operation may stay UNKNOWN until an operator resolves it.
type Resolver struct {
	Queue   scheduler.Queue[guardRow]
	Engine  *Engine
	Records Records

	// Query makes the first call of a PENDING operation, or determines the outcome of an UNKNOWN one.
	// An error leaves the outcome unknown, unless it is the core.NoEffect of a first call.
	Query func(ctx context.Context, g Guard) (Finding, error)

	// Abort, if set, runs in the transaction that cancels an operation.
	Abort Hook

	// AlertAfter is the number of inconclusive recovery attempts before an operator is alerted.
	AlertAfter int

	unreadableAt atomic.Int64 // when this process last failed to read an operation, in Unix seconds
}

// Add completes r.Queue and adds it to the client's tasks.
func (r *Resolver) Add(task string, interval time.Duration) {
	q := &r.Queue
	q.Table, q.Name, q.Claimed, q.Run = work, r.Records.Name, r.claimed, r.run
	q.Abandon = func(ctx context.Context, row *guardRow, actor, reason string) error {
		return r.Cancel(ctx, r.Records, row.guard.ID, actor, reason)
	}
	q.Local = func(row *guardRow, now time.Time) bool {
		g := &row.guard
		return g.State == Scheduled && g.GivesUp(now) && !q.Lost(g.Due())
	}
	q.Backoff = backoff.Doubling{Min: 2 * time.Second, Max: 15 * time.Minute}
	q.Skip, q.Guarded = r.yields, true
	q.Add(task, interval)
}

// yields reports whether to leave a retry to other replicas for a few seconds, because this one has
// recently failed to read an operation. Otherwise its poll could always come first.
func (r *Resolver) yields(row *guardRow) bool {
	now, g := r.Queue.Clock.Now(), &row.guard
	recently := now.Sub(time.Unix(r.unreadableAt.Load(), 0)) < 2*unreadablePause
	return recently && g.Tries > 0 && now.Sub(g.Due()) < 5*time.Second
}

// claimed makes a SCHEDULED operation PENDING before its first call, so that the call cannot go
// unrecorded. Any other operation may have been called already.
func (r *Resolver) claimed(row *guardRow, now time.Time, lost bool) {
	g := &row.guard
	first := g.State == Scheduled
	g.State, g.UpdatedAt = Unknown, now

	switch {
	case first && lost:
		g.CreatedAt = g.Due()
	case first:
		g.State, g.RanBy, g.CreatedAt = Pending, g.Owner, now
		g.Timeout, g.RetryFor = r.Records.Timeout, r.Records.RetryFor
		if g.GivesUp(now) { // a crash before that is recorded must not lead to a late call
			g.RetryFor = 0
		}
	}
}

// Live wraps the call that a request makes. It renews the request's lease, and passes successes and
// rate limits on to the queue, so that background work leaves room for requests.
func (r *Resolver) Live(request context.Context, call Call) Call {
	return func(ctx context.Context, g Guard, repeat bool) (Finding, error) {
		q, began := &r.Queue, r.Queue.Clock.Now()
		defer q.Renew(request, &guardRow{guard: g}, r.Records.Timeout)()

		f, err := call(ctx, g, repeat)
		if err == nil {
			q.Destination("").Succeeded(began, q.Clock.Now())
		} else if retrytype.CodeOf(err) == retrytype.CodeRateLimited {
			q.Destination("").Failed(began, q.Clock.Now(), err, false)
		}
		return f, err
	}
}

const (
	// alertInterrupted is the number of consecutive attempts that never ended before an alert.
	alertInterrupted = 3

	// alertRejected is the number of first calls that the provider rejected before an alert.
	alertRejected = 10

	// unreadablePause is the longest delay of an operation that this release cannot read, so that a
	// replica that can read it soon gets a turn.
	unreadablePause = 30 * time.Second
)

// run makes one attempt at a leased operation and records what it finds.
func (r *Resolver) run(ctx context.Context, row *guardRow) scheduler.Result {
	e, g, callCtx := r.Engine, row.guard, ctx
	ctx = core.WithShardKey(ctx, row.shardKey)
	first := g.State == Pending
	if first {
		e.observe(ObservedFirst, g.ID)
	} else {
		e.observe(ObservedRecoveryAttempt, g.ID)
	}

	if now := e.config.Clock.Now(); g.Interrupted() >= alertInterrupted {
		note := alert("interrupted", g.Owner, "the process has repeatedly stopped during this operation", now)
		_, _ = e.Transition(ctx, TransitionParams{ID: g.ID, Now: now, Note: note}) // the next attempt tries again
	}

	// After the lease, an operator may have resolved the operation, so no call may start. One that
	// started during shutdown could be interrupted, and its outcome would be unknown.
	f, err := Finding{}, error(&core.NoEffect{Err: errNotStarted})
	if !r.Queue.Expired(row) && !r.Queue.Tasks.Stopping(ctx) {
		f, err = r.query(callCtx, g)
	}
	if err == nil && f.decisive() {
		done, err := r.commit(ctx, g, f)
		return scheduler.Result{Done: done, Local: f.Source == "" || g.SavedReply != nil, Err: err}
	}

	next := Unknown
	if first && core.IsStated[*core.NoEffect](err) {
		next = Scheduled
	}
	result := scheduler.Result{Unrepeatable: first && g.RetryFor == 0, Err: r.reschedule(ctx, g, next, f, err)}
	if f.Source != "" && f.WaitUntil.IsZero() {
		result.Cause = err
	}
	return result
}

// query calls r.Query. A panic leaves the outcome unknown, like any other error.
func (r *Resolver) query(ctx context.Context, g Guard) (f Finding, err error) {
	defer func() {
		if value := recover(); value != nil {
			err = errors.New("panic: " + clip.Panic(value))
		}
	}()
	return r.Query(ctx, g)
}

// commit stores the outcome that an attempt found, and reports whether that finished the operation.
func (r *Resolver) commit(ctx context.Context, g Guard, f Finding) (bool, error) {
	// Not fenced: the finding is evidence even if the lease has expired in the meantime.
	e, event := r.Engine, ObservedRecovered
	s := f.transition(g.ID, g.Owner, e.config.Clock.Now())
	if g.State == Pending { // the outcome was never in doubt
		s.Evidence, event = nil, ObservedCommitted
	}
	if f.Source == "" { // it is not the provider's, and holds only while no other attempt has begun
		s.From, s.Fenced = []retrytype.State{Pending}, true
	}

	out, err := r.store(ctx, s)
	_, failed := errors.AsType[*HookError](err)
	switch {
	case failed:
		return false, errors.Join(err, r.reschedule(ctx, g, Unknown, f, err))
	case err != nil:
		return false, err
	case out.Moved:
		e.observe(event, g.ID)
		return true, e.cacheResult(ctx, *out.Guard)
	case out.Guard != nil && out.Guard.savedSuccessRefutes(f.State):
		cause := errors.New("the provider now reports a failure for a call that it earlier reported as successful")
		return false, r.reschedule(ctx, g, Unknown, Finding{}, cause)
	}
	e.observe(ObservedSuperseded, g.ID)
	return false, nil
}

// reschedule ends an attempt that did not finish the operation, and moves that to the state next. It
// schedules the next attempt and saves the provider's reply, if any. It opens a [Conflict] if
// f.Mismatch is set, and otherwise alerts an operator if too many attempts have failed.
func (r *Resolver) reschedule(ctx context.Context, g Guard, next retrytype.State, f Finding, cause error) error {
	e, now := r.Engine, r.Engine.config.Clock.Now()
	if next == Scheduled {
		e.observe(ObservedRejected, g.ID)
	} else {
		e.observe(ObservedStillUnknown, g.ID)
	}
	if g.State == Pending && next == Unknown { // the backoff from earlier rejections could outlast RetryFor
		g.Tries = 1
	}

	s := TransitionParams{ID: g.ID, From: []retrytype.State{g.State}, To: next, By: g.Owner, Fenced: true, Now: now, Service: f.Service}
	s.NextAt, s.Cause, s.Halt = r.Queue.Next(&g.Item, now, cause), cause, errors.Is(cause, core.ErrEnded)
	noLater := func(limit time.Time) { s.NextAt = slices.MinFunc([]time.Time{s.NextAt, limit}, time.Time.Compare) }

	if s.WaitUntil = f.WaitUntil; !s.WaitUntil.IsZero() {
		g.WaitUntil = s.WaitUntil
	}
	if g.Waiting(now) { // the backoff has grown during the expected wait, but a check should follow its end
		noLater(now.Add(max(g.WaitUntil.Sub(now), waitGrace/10)))
	}
	if next == Scheduled && g.GiveUpAt.After(now) {
		noLater(g.GiveUpAt)
	}
	if f.Save != nil {
		s.SavedState, s.SavedReply = f.State, f.Save()
	}

	// Require elapsed time too, because Tries includes client retries, which do not back off.
	overdue := now.Sub(g.CreatedAt) >= r.Queue.Backoff.AtLeast(r.AlertAfter)

	switch {
	case f.Mismatch != "":
		s.Note, s.Cause = f.conflict(g.Owner, now), errors.New(f.Mismatch)
	case errors.Is(cause, ErrUnreadable):
		noLater(now.Add(unreadablePause))
		r.unreadableAt.Store(now.Unix())
		s.Note = alert("unreadable", g.Owner, ErrUnreadable.Error()+"; deploy one that can", now)
	case next == Scheduled && g.Tries >= alertRejected:
		s.Note = alert("rejected", g.Owner, fmt.Sprintf("the provider has rejected %d calls", g.Tries), now)
	case next == Unknown && g.Tries >= r.AlertAfter && overdue && !g.Waiting(now):
		s.Note = alert("", g.Owner, fmt.Sprintf("unresolved after %d recovery attempts", g.Tries), now)
	}
	_, err := r.store(ctx, s)
	return err
}

// store writes the result of an attempt. During Client.Run it keeps trying until the attempt's timeout,
// because no caller waits, and a call whose result is dropped may need an operator.
func (r *Resolver) store(ctx context.Context, s TransitionParams) (TransitionResult, error) {
	for {
		out, err := r.Engine.Transition(ctx, s)
		_, failed := errors.AsType[*HookError](err)
		if err == nil || failed || !r.Queue.Tasks.Running() || r.Queue.Clock.Sleep(ctx, time.Second) != nil {
			return out, err
		}
	}
}

// Cancel voids an operation in records that has never been attempted. Repeating it is not an error.
func (r *Resolver) Cancel(ctx context.Context, records Records, id retrytype.ID, by, reason string) error {
	lost, err := r.Queue.LostBefore(ctx, records.DB)
	if err != nil {
		return err
	}

	now := r.Queue.Clock.Now()
	_, err = update(ctx, records, opOn("operation.cancel", id, now), id, r.Abort, func(c *change) (bool, error) {
		switch {
		case !c.owns(c.row) || c.row.guard.State == Released:
			return false, ErrNotFound
		case c.row.guard.State == Void:
			return false, nil
		case c.row.foreign(records.Service):
			return false, errForeign
		case c.row.guard.State != Scheduled || c.row.guard.Due().Before(lost):
			return false, retrytype.Reject(retrytype.CodeStateChanged, "the operation may have been attempted, so it cannot be canceled", nil)
		}

		if r.Abort != nil {
			c.hooked = c.row.out()
		}
		c.move(TransitionParams{To: Void, By: by, Now: now, Evidence: NewEvidence(EvidenceResolution, "", by, reason, now)})
		c.put()
		return true, nil
	})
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

// Resolve records an operator's decision on the outcome of an UNKNOWN operation, or of a PENDING
// one whose lease has expired. Repeating the decision is not an error.
//
// For FAILED and VOID it first acquires the operation's lease, because a running recovery attempt
// may be repeating the external call.
func (r *Resolver) Resolve(ctx context.Context, id retrytype.ID, f Finding, by, reason string) error {
	e := r.Engine
	if g, _ := r.Records.Find(ctx, id); g != nil && g.State == Scheduled && f.State == Void { // an error recurs below
		return r.Cancel(ctx, r.Records, id, by, reason)
	}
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
	if g, _ := r.Records.Find(ctx, id); g != nil && g.State == Scheduled { // an error recurs below
		return r.Queue.Retry(ctx, url.PathEscape(string(id)))
	}
	if err := r.leaseFor(ctx, id, by, true); err != nil {
		return err
	}

	now := r.Engine.config.Clock.Now()
	s := TransitionParams{ID: id, From: []retrytype.State{Unknown}, To: Unknown, By: by, Fenced: true, Manual: true, Now: now, NextAt: now}
	defer r.Queue.Wake().Notify()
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
		g, err = e.lease(ctx, *g, by, r.Queue.Timeout)
	}
	if err != nil || !exclusive || g == nil || g.State != Unknown || g.Owner == by {
		return err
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
	return retrytype.Reject(retrytype.CodeStateChanged, fmt.Sprintf("the operation is %s, not UNKNOWN; nothing was changed", g.State), nil)
}
