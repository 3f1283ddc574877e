package control

// This file finds accepted work that no process would run.

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/retrytype"
)

// NotRunning returns the IDs of the queues that have unfinished operations or, according to topics,
// unsent events, and that no process has run recently.
func (s *Service) NotRunning(ctx context.Context, topics []TopicStats) (ids []string, _ error) {
	stored, err := manifest.Load(ctx, s.DB, s.Name)
	if err != nil {
		return nil, err
	}
	unfinished, err := engine.UnresolvedNames(ctx, s.DB, s.Name)
	if err != nil {
		return nil, err
	}

	now := s.Clock.Now()
	for _, name := range unfinished {
		if !stored.Runs(manifest.Operation, name, now) {
			ids = append(ids, QueueID(manifest.Operation, name))
		}
	}
	for _, topic := range topics {
		kind, name := OutboxQueue(s.Name, topic.Name)
		if topic.OutboxEvents > 0 && !stored.Runs(kind, name, now) {
			ids = append(ids, QueueID(kind, name))
		}
	}
	return ids, nil
}

// ReportAbandoned opens a conflict for each operation or topic that has unfinished work, but that no
// running process defines. For jobs it only logs an error, because no outcome needs a review.
func (s *Service) ReportAbandoned(ctx context.Context) error {
	if err := s.reportAbandonedTopics(ctx); err != nil {
		return err
	}

	unfinished, err := engine.UnresolvedNames(ctx, s.DB, s.Name)
	if err != nil {
		return err
	}

	var jobs []string
	for _, name := range unfinished {
		problem := s.checkDefined(name)
		if problem == nil {
			continue
		}

		// This process's copy of the manifest is up to a minute old, and may lack a new release.
		runs, err := s.someProcessRuns(ctx, name)
		if err != nil {
			return err
		}
		if runs {
			continue
		}

		first, err := engine.FindUnresolved(ctx, s.DB, s.Name, name, func(*engine.Record) bool { return true })
		if err != nil {
			return err
		}
		if first == nil {
			continue
		}
		if first.Job {
			jobs = append(jobs, name)
			continue
		}
		if _, err := s.ReportStranded(ctx, "operation "+name, problem.Error()); err != nil {
			return err
		}
	}

	if len(jobs) > 0 && s.abandonedJobs.Allow(s.Clock.Now(), 15*time.Minute) {
		// JobConfig.RenamedFrom comes too late here: it would strand the jobs under the new name.
		s.Logger.Error("jobs are waiting, but no running program defines them without StartOnly; "+
			"define them again, or cancel them; "+
			"after a rename, define both names until these jobs have finished", "jobs", jobs)
	}
	return nil
}

// abandoned reports whether this process has found that no process runs a queue. A loss of commits can erase
// the mark of a process that does, so a missing mark counts only once that one would have expired.
func (s *Service) abandoned(kind, name string) bool {
	lostAt := s.Scheduler.Restore.Loss().WithoutStatements().RestoredAt()
	return s.Clock.Now().Sub(lostAt) >= manifest.LiveFor && s.Manifest.Abandoned(kind, name)
}

// checkDefined returns an error if the service is running, but none of its processes runs the operation.
func (s *Service) checkDefined(operation string) error {
	op := s.Operation(operation)
	runsHere := op != nil && !op.StartOnly
	if runsHere || !s.abandoned(manifest.Operation, operation) {
		return nil
	}
	return errNotDefined(operation, "define it until its requests are finished or canceled")
}

func errNotDefined(operation, hint string) error {
	return fmt.Errorf("no program that calls Client.Run defines operation %q without StartOnly; %s", operation, hint)
}

// someProcessRuns reads whether any process has recently run the background work of an operation.
func (s *Service) someProcessRuns(ctx context.Context, operation string) (bool, error) {
	ctx, cancel := s.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()

	stored, err := manifest.Load(ctx, s.DB, s.Name)
	if err != nil {
		return false, err
	}
	return stored.Runs(manifest.Operation, operation, s.Clock.Now()), nil
}

// checkRunnable returns an error if an action needs an operation that no running process defines.
// Even a cancel needs the operation's code, because its Abort may have a reservation to release. For
// jobs, see [Service.executeAbandoned].
func (s *Service) checkRunnable(a *Action) error {
	isQueueID := strings.Contains(a.Name, "/")
	hasCode := s.Operation(a.Name) != nil
	if isQueueID || hasCode || !slices.Contains([]string{Retry, Cancel, Resolve, CallAgain}, a.Kind) {
		return nil
	}
	return s.checkDefined(a.Name)
}

// executeAbandoned handles a queued action for which [Service.checkRunnable] has returned problem. Only
// the cancel of a job can do without the application's code.
func (s *Service) executeAbandoned(ctx context.Context, a *Action, problem error) error {
	// This process's copy of the manifest is up to a minute old, and may lack a new release.
	runs, err := s.someProcessRuns(ctx, a.Name)
	if err != nil {
		return err
	}
	if runs {
		return retrytype.Reject(retrytype.CodeUnavailable, "the action waits for a process that has its code", nil)
	}

	rec, err := engine.FindRecord(ctx, s.DB, s.Name, retrytype.ID(a.Target))
	if err != nil {
		return err
	}
	if a.Kind != Cancel || rec == nil || !rec.Job {
		return problem
	}

	if err := s.checkNotRevived(ctx, a); err != nil {
		return err
	}
	a.Detail, err = s.cancelJob(ctx, a)
	return err
}
