package admin

import (
	"context"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
)

// checkBatch rejects a CallAgain, GiveUp or DismissFailure command whose targets are too risky to act on
// together: one needs a separate decision, or the calls may cause duplicates that the operator has
// not accepted.
func (a *Admin) checkBatch(ctx context.Context, c Command) error {
	risky := c.Kind == CallAgain || c.Kind == GiveUp || c.Kind == DismissFailure
	if !risky || len(c.Targets) == 1 {
		return nil
	}

	// This read refreshes what the process knows about lost commits, which decides below whether a
	// call may be a duplicate.
	if _, err := a.service.Scheduler.Restore.ReadLoss(ctx); err != nil {
		return err
	}

	// Count the targets as the console does for a button that acts on all of them.
	batch := button{Kind: c.Kind}
	for _, id := range c.Targets {
		t, err := a.findTarget(ctx, id)
		if err != nil {
			return err
		}
		if slices.Contains(t.OneAtATime, c.Kind) {
			return invalid("%s needs a separate decision, so nothing was changed; submit %s for it alone", id, c.Kind)
		}
		batch.add(t)
	}

	if batch.mixesDuplicates() {
		return invalid("%d of these calls may be duplicates, and they belong to the operations %q, "+
			"so nothing was changed; select one operation", batch.Duplicates, batch.Operations)
	}
	if batch.Duplicates > c.Duplicates {
		return invalid("%[1]d of these calls may be duplicates, so nothing was changed; "+
			"to accept that, submit the command with duplicates=%[1]d", batch.Duplicates)
	}
	return nil
}

// findTarget reads the operation with the given ID, and returns what [Admin.checkBatch] needs to know
// about it. If there is no such operation, it returns the zero value and no error, because the action
// on that ID fails when it runs.
func (a *Admin) findTarget(ctx context.Context, id string) (Request, error) {
	ctx, cancel := a.bound(ctx)
	defer cancel()

	g, err := a.service.IDs.Find(ctx, a.service.DB, retrytype.ID(id))
	if g == nil {
		return Request{}, err
	}

	t := a.requestOfOperation(g)
	// It has a possible duplicate only if another call is allowed now. Mark it in any case,
	// because the call may be allowed by the time the action runs.
	if g.MayDuplicate(a.now()) {
		t.MayDuplicate = true
	}
	return t, nil
}

// checkPaused rejects a Cancel of several targets that workers could take first. Each target needs its
// own transactions, so the workers of a draining queue would usually be faster.
func (a *Admin) checkPaused(ctx context.Context, c Command) error {
	if c.Kind != Cancel || len(c.Targets) == 1 {
		return nil
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()

	queues, err := a.service.Queues(ctx)
	if err != nil {
		return err
	}
	notRunning, err := a.service.NotRunning(ctx, nil)
	if err != nil {
		return err
	}

	var unpaused []string
	for _, id := range c.Targets {
		rec, err := a.service.IDs.Find(ctx, a.service.DB, retrytype.ID(id))
		if err != nil {
			return err
		}

		// The ID of work without a record, such as a message, begins with that of its queue.
		path := id
		if rec != nil {
			// Only work that a worker is about to take can be missed. A saga is canceled at whatever step it is.
			stage := rec.Stage(a.now())
			if rec.SagaStatus != "" || stage == scheduler.Scheduled || needsOperator(stage) {
				continue
			}
			queueID := control.QueueID(operationKind, rec.Name)
			if rec.Job && slices.Contains(notRunning, queueID) {
				continue
			}
			path = queueID + "/"
		}
		for _, q := range queues {
			if !q.Paused && strings.HasPrefix(path, q.ID+"/") {
				unpaused = append(unpaused, q.ID)
			}
		}
	}
	return control.RequirePause(unpaused)
}
