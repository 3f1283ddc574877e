package control

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// The actions in this file run once, while the operator waits. They are never queued, so no worker
// can run one after the operator has given a later command.

// needsQueue reports whether the action may have to wait for a process with the application's code,
// or scans too many records for one request.
func (s *Service) needsQueue(ctx context.Context, a *Action) (bool, error) {
	lacksJob := a.seen != nil && a.seen.Job && s.Operation(a.Name) == nil
	if lacksJob && (a.Kind == Cancel || a.Kind == CallAgain) {
		// Leave these to a process that has the job's code. Without that, a cancel deletes the input, and
		// only time shows whether anything can still make a call.
		return s.someProcessRuns(ctx, a.Name)
	}
	return slices.Contains([]string{Retry, Cancel, Resolve, Redrive, Erase, NothingLost, Moved}, a.Kind), nil
}

// Audit records a as the action that run carries out, and returns the error of run. A success keeps a.Detail.
func (s *Service) Audit(ctx context.Context, a *Action, run func() error) error {
	detail := a.Detail
	s.identify(a)
	if err := s.saveBegun(ctx, a); err != nil {
		return err
	}

	err := run()
	// Any error other than invalid input may have come after run did part of its work. The action is
	// then stored as Unconfirmed instead of Failed.
	rejected := a.OneStep && retrytype.OutcomeOf(err) == retrytype.NotDone
	a.unsure = err != nil && retrytype.CodeOf(err) != retrytype.CodeInvalid && !rejected
	s.saveEnded(ctx, a, detail, err)
	return err
}

// applyDirectly carries out an action that needs no queue, and stores it before and after as its
// audit record. The outcome is in a.Status and a.Detail. An error means that the action has not
// run.
func (s *Service) applyDirectly(ctx context.Context, a *Action) error {
	// A database that was loaded from a dump may reject every write until the restore is recorded. So
	// record it before storing the action, which is a write too.
	if a.Kind == Restored {
		if err := core.RecordRestore(ctx, s.DB); err != nil {
			return err
		}
	}

	if err := s.saveBegun(ctx, a); err != nil {
		return err
	}
	ctx, cancel := s.Clock.WithTimeout(ctx, runTimeout)
	defer cancel()

	detail, err := s.apply(ctx, a)
	a.unsure = err != nil && mayHaveWorked(err)
	s.saveEnded(ctx, a, detail, err)
	return nil
}

// saveBegun stores the action a with the status Unconfirmed, before it runs. If the process crashes,
// the audit log thus shows that the action may have taken effect.
func (s *Service) saveBegun(ctx context.Context, a *Action) error {
	a.end(Unconfirmed, "running, or interrupted")
	return s.save(ctx, *a)
}

// saveEnded stores the final status of a: Failed (or Unconfirmed) if cause is set, and otherwise
// Done with detail. The action has already run, so a failure to store that is only logged.
func (s *Service) saveEnded(ctx context.Context, a *Action, detail string, cause error) {
	if cause == nil {
		a.end(Done, detail)
	} else {
		a.end(Failed, clip.Error(cause))
	}

	s.Logger.Info("operator action ended",
		"id", a.ID, "kind", a.Kind, "actor", a.Actor, "forced", a.Force, "status", a.Status)
	if err := s.save(ctx, *a); err != nil {
		s.Logger.Warn("cannot store the result of an operator action", "id", a.ID, "error", err)
	}
}

// These warn of what a successful action does not cover.
const (
	inputWarning   = "the job's input was deleted, because no running process has its code"
	stoppedWarning = "the service has not been running, so the call waits until it starts"
	pauseWarning   = "clients' requests still call the provider, and deadlines and the window of Within keep running"
	restoreWarning = "this covers one service, and not lost requests, cancels, give-ups, erasures or events that a broker has delivered; " +
		"see https://github.com/retryproof/retryproof/blob/main/docs/library/restores.md"
)

// apply makes the change that a asks for, and returns the value for a.Detail.
func (s *Service) apply(ctx context.Context, a *Action) (string, error) {
	if err := s.checkOvertaking(ctx, a); err != nil {
		return "", err
	}

	id := retrytype.ID(a.Target)
	switch a.Kind {
	case Cancel:
		return s.cancelJob(ctx, a)
	case CallAgain:
		return s.callAgain(ctx, a)
	case GiveUp:
		return s.giveUp(ctx, a)
	case Pause, Resume:
		return s.setPaused(ctx, a)
	case Restored:
		return restoreWarning, s.Scheduler.Restore.MarkRestored(ctx)
	case Dismiss:
		return "", engine.DismissConflict(ctx, s.DB, s.Name, id, s.note(a, "dismissed the conflict"))
	case DismissFailure:
		return "", engine.DismissFailure(ctx, s.DB, s.Name, a.seen, s.note(a, "dismissed the failure"))
	case Discard:
		letter, err := url.PathUnescape(a.Target)
		if err != nil {
			return "", err
		}
		return "", s.Discard(ctx, a.Name, letter)
	}
	return "", store.Invalid("unknown kind of action")
}

// Unchanged is the Action.Detail of a pause or a resume that had nothing to do. It is stored.
const Unchanged = "the queue was already in that state"

// setPaused pauses or resumes a queue, and returns the value for a.Detail.
func (s *Service) setPaused(ctx context.Context, a *Action) (string, error) {
	kind, name, _ := strings.Cut(a.Name, "/")
	name, _ = url.PathUnescape(name) // QueueID has escaped it
	pause := a.Kind == Pause
	wasPaused, err := s.Scheduler.Paused(ctx, kind, name)
	if err != nil {
		return "", err
	}

	// A repeated command writes too, because that stops a delayed write of the opposite command.
	if err := s.Scheduler.SetPaused(ctx, kind, name, pause); err != nil {
		return "", err
	}
	switch {
	case wasPaused == pause:
		return Unchanged, nil
	case pause && kind == manifest.Operation:
		return pauseWarning, nil
	}
	return "", nil
}

// These begin the entries in an audit trail with which an operator sets work going again. They are stored.
const (
	requestedCall = "requested another call"
	forcedCall    = "forced another call"
	releasedHeld  = "stated that nothing was lost"
)

// Restarts reports whether an operator's entry in an audit trail has set the work going again.
func Restarts(detail string) bool {
	what, _, _ := strings.Cut(detail, ": ")
	return what == requestedCall || what == forcedCall || what == releasedHeld || detail == engine.ReleasedNote
}

// note returns the entry for a in an operation's audit trail.
func (s *Service) note(a *Action, what string) *engine.Evidence {
	note := engine.NewAction(a.Actor, what+": "+a.Reason, s.Clock.Now())
	note.Name = a.ID
	return note
}

// cancelJob cancels a job that no process runs, and returns a warning for the operator.
func (s *Service) cancelJob(ctx context.Context, a *Action) (string, error) {
	stored, err := manifest.Load(ctx, s.DB, s.Name)
	if err != nil {
		return "", err
	}

	job := stored.Queue(manifest.Operation, a.Name)
	records := engine.Records{
		DB:           s.DB,
		Service:      s.Name,
		Name:         a.Name,
		Retention:    cmp.Or(job.Retention, slices.Max(s.Retentions)),
		JobRetention: job.JobRetention,
		Tombstones:   job.Tombstones,
	}
	deleted, err := records.CancelJob(ctx, retrytype.ID(a.Target), a.Actor, a.Reason, s.Clock.Now())
	if err != nil || !deleted {
		return "", err
	}
	return strings.TrimSuffix(inputWarning+"; "+s.afterCancel(ctx, a), "; "), nil
}

// afterCancel returns the warning for a job that a has canceled. It reads the record again, because an
// attempt may have begun since the operator saw it.
func (s *Service) afterCancel(ctx context.Context, a *Action) string {
	rec, err := engine.FindRecord(ctx, s.DB, s.Name, retrytype.ID(a.Target))
	if err != nil || rec == nil {
		return "an attempt that is running may still take effect"
	}
	return CancelWarning(rec)
}

// CancelWarning returns what the cancel of the job rec has not prevented, or "" if it was never attempted.
func CancelWarning(rec *engine.Record) string {
	attempts := rec.Timeline() // empty after a single attempt without an error
	switch {
	case len(attempts) > 0 && attempts[len(attempts)-1].End == scheduler.EndError:
		return "an earlier attempt returned an error, but may have taken effect"
	case rec.Tries > 0:
		return "an attempt was running at the time of the cancel, and may still take effect"
	}
	return ""
}

// callJobAgain carries out a queued CallAgain. Only jobs get here, because the action has not kept the
// record that the operator saw, and any other operation may have been called since then.
func (s *Service) callJobAgain(ctx context.Context, a *Action) (err error) {
	a.seen, err = engine.FindRecord(ctx, s.DB, s.Name, retrytype.ID(a.Target))
	if err != nil {
		return err
	}
	if a.seen == nil {
		return engine.ErrNotFound
	}

	a.Detail, err = s.callAgain(ctx, a)
	return err
}

// callAgain carries out an operator's request to repeat the call of an operation. It returns a
// warning for the operator if that call may be a duplicate, or has to wait for the service.
func (s *Service) callAgain(ctx context.Context, a *Action) (string, error) {
	stored, err := manifest.Load(ctx, s.DB, s.Name)
	if err != nil {
		return "", err
	}

	// Only a service that has run without the operation shows that it was removed. One that is merely
	// stopped makes the call when it starts.
	hasRun := !stored.RunAt.IsZero()
	if hasRun && !a.seen.Tombstone() && !stored.Runs(manifest.Operation, a.Name, stored.RunAt) {
		return "", errNotDefined(a.Name, "deploy one that does, and then call again")
	}

	loss, err := s.Scheduler.Restore.ReadLoss(ctx)
	if err != nil {
		return "", err
	}

	note := s.note(a, requestedCall)
	if a.Force {
		note = s.note(a, forcedCall)
	}
	s.Restrict(a.seen)
	mayDuplicate, err := engine.CallAgain(ctx, s.DB, s.Name, a.seen, note, a.Force, loss)
	if err != nil {
		return "", err
	}

	s.Scheduler.Signal("operation", a.Name).Notify()

	var warnings []string
	if mayDuplicate || a.seen.MayHaveBeenReopened(loss.End()) {
		warnings = append(warnings, "an earlier call may have taken effect, so this one may be a duplicate")
	}
	if deadline := a.seen.Deadline(); !deadline.IsZero() {
		warnings = append(warnings, "its deadline, "+deadline.UTC().Format(time.RFC3339)+", no longer applies")
	}
	if hasRun && !stored.Runs(manifest.Operation, a.Name, s.Clock.Now()) {
		warnings = append(warnings, stoppedWarning)
	}
	return strings.Join(warnings, "; "), nil
}

// giveUp stops the further calls of an operation, and returns what follows from that.
func (s *Service) giveUp(ctx context.Context, a *Action) (string, error) {
	records := engine.Records{DB: s.DB, Service: s.Name, Name: a.Name}
	if err := records.GiveUp(ctx, a.seen.ID, s.note(a, "stopped further calls")); err != nil {
		return "", err
	}
	if a.seen.State.Final() {
		return "the operation had already ended", nil
	}

	s.Scheduler.Signal("operation", a.Name).Notify()
	follows, _ := s.AfterGiveUp(a.seen)
	return follows, nil
}

// AfterGiveUp describes how the unfinished record rec ends if its calls are stopped now, and reports whether
// an operator may then have to decide its outcome.
func (s *Service) AfterGiveUp(rec *engine.Record) (follows string, needsOperator bool) {
	if rec.State == engine.Scheduled {
		return "No call follows. The operation fails, unless the database has lost the record of a call. " +
			"Wait for its outcome before you do the work in another way.", false
	}

	if rec.Repeat.Freely {
		return "A running call is interrupted, and no further call follows. " +
			"The operation fails, unless that call's reply arrives first.", false
	}

	const stops = "No further call follows. Except for background work, this cannot be undone. " +
		"An earlier call can still succeed, so the outcome stays unknown for now. "
	if s.Plan(rec.AsGivenUp(), s.Clock.Now()).Goal == engine.StepExpire {
		return stops + "The provider's search decides it, so no operator is needed.", false
	}
	return stops + "Unless a lookup or a webhook finds it, an operator must check with the provider.", true
}
