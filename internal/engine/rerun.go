package engine

// A job's function commits its own transactions, and its success is stored in a later one. A failover
// can lose the first and keep the second, so that the job has succeeded without the payout that it
// started. A run during which a loss was recorded is therefore followed by another.

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
)

// A jobRun is what an attempt at a job notes before it calls the job's function.
type jobRun struct {
	origin    time.Time // from which the work that the run starts is dated
	knownLoss time.Time // of the latest loss of commits so far
}

func (e *Engine) beginJobRun(rec *Record) *jobRun {
	return &jobRun{
		origin:    cmp.Or(rec.DueBeforeLoss, rec.FirstCallAt),
		knownLoss: e.latestLoss(),
	}
}

// latestLoss returns the time of the latest loss that this process has read, even one that an operator
// has ruled out. Comparing two of these needs no agreement between the clocks of replicas.
func (e *Engine) latestLoss() time.Time { return e.provider.Loss().WithoutStatements().RestoredAt() }

func (e *Engine) lostDuring(run *jobRun) bool { return e.latestLoss().After(run.knownLoss) }

// finishJob is [Engine.finish] for an attempt at a job.
func (e *Engine) finishJob(ctx context.Context, a *attempt, r *result) (stored, error) {
	if r.State == Succeeded {
		return e.succeedOrRerun(ctx, a, r)
	}

	// The condition reads the stored record, because an overlapping run may have returned nil.
	out, err := e.finish(ctx, a, r, func(rec *Record) bool { return !rec.SucceededOnce })
	if err != nil || !out.conditionFailed() || !out.record.SucceededOnce {
		return out, err
	}
	return e.keepSuccess(ctx, a, r)
}

// conditionFailed reports whether [Engine.finish] has left an unfinished record as it was.
func (s stored) conditionFailed() bool {
	return s.cause == nil && s.record != nil && !s.record.State.Final()
}

var errFailedOverAgain = errors.New("the database has failed over while a job's success was being stored")

// succeedOrRerun stores a job's success, unless the database may have lost commits during its run.
func (e *Engine) succeedOrRerun(ctx context.Context, a *attempt, r *result) (stored, error) {
	// The write checks this, because it may be the first to reach a new primary.
	commitsSurvive := func(*Record) bool { return e.provider.LossIsCurrent() && !e.lostDuring(a.job) }
	out, err := e.finish(ctx, a, r, commitsSurvive)
	if err != nil || !out.conditionFailed() {
		return out, err
	}

	readCtx, cancel := e.writeContext(ctx)
	defer cancel()
	if _, err := e.provider.ReadLoss(readCtx); err != nil {
		return stored{}, notRecorded(err)
	}
	if e.lostDuring(a.job) {
		return e.scheduleRerun(ctx, a)
	}

	// The failover was lossless.
	out, err = e.finish(ctx, a, r, commitsSurvive)
	if err == nil && out.conditionFailed() {
		return stored{}, notRecorded(errFailedOverAgain)
	}
	return out, err
}

var errRerun = errors.New("the job returned nil, but the database may have lost its commits, so it runs again")

// scheduleRerun makes a job due again. The attempt a does not count toward the job's limit.
func (e *Engine) scheduleRerun(ctx context.Context, a *attempt) (stored, error) {
	out, err := e.Transition(ctx, rerunParams(a, e.config.Clock.Now()))
	return stored{ending: endingOf(out, err), record: out.Record}, err
}

// addSuccess records that run has returned nil.
func (rec *Record) addSuccess(run *jobRun) {
	rec.SucceededOnce = true

	// The lost commits may include the call of a payout that run has started. When the next run starts
	// that payout again, it must date from before the loss too.
	rec.DueBeforeLoss = cmp.Or(rec.DueBeforeLoss, run.origin)
}

// keepSuccess ends a job with the success of an earlier run, in place of the given failure.
func (e *Engine) keepSuccess(ctx context.Context, a *attempt, failure *result) (stored, error) {
	success := *failure
	success.Finding = Finding{Source: failure.Source, State: Succeeded, Result: []byte("{}")}

	out, err := e.finish(ctx, a, &success, nil)
	if err == nil && !out.superseded() {
		e.config.Logger.Warn("a job keeps its success, but the database may have lost its commits "+
			"and no later run has succeeded; check what the job should have written or started",
			"id", a.id, "error", clip.Text(failure.Summary, clip.Reason))
	}
	return out, err
}
