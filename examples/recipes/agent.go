package recipes

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
)

// maxSteps ends a run whose model never finishes.
const maxSteps = 20

// Run identifies one run of an agent. Its ID is unique in the account.
type Run struct{ Account, ID string }

func (r Run) scope(step int) retryproof.Scope {
	return retryproof.Scope{Caller: r.Account, Key: retryproof.Key(fmt.Sprintf("%s:%d", r.ID, step))}
}

// Step is the state of a run after Number calls of the model.
type Step struct {
	Run        Run
	Number     int
	Transcript []string

	Finished bool // the model has given its final reply
	Last     bool // no step follows: the run has finished, was stopped or has reached maxSteps
}

// Reply is what the model adds to the transcript.
type Reply struct {
	Text  string
	Final bool
}

// Agent calls Model in a loop. Each call is an operation, and the transaction that stores its reply starts
// the next. So the loop needs no process to drive it, and survives a deploy.
type Agent struct {
	Client *retryproof.Client[*sql.Tx]
	Model  func(ctx context.Context, transcript []string) (Reply, error) // a second call must be harmless

	step *retryproof.Runner[*sql.Tx, Step, Reply, Step]
}

// Define registers the operation. Call it at start-up.
func (a *Agent) Define() (err error) {
	a.step, err = retryproof.Define(a.Client, "agent-step", retryproof.Operation[*sql.Tx, Step, Reply, Step]{
		Call:    func(ctx context.Context, _ string, in Step) (Reply, error) { return a.Model(ctx, in.Transcript) },
		Repeat:  retryproof.Freely(3),
		Timeout: time.Minute,
		Commit:  a.advance,

		// Wait reports the failure to the user. Without an Abort, an operator would have to dismiss it.
		Abort: func(context.Context, *sql.Tx, Step, *retryproof.Failure) error { return nil },
	})
	return err
}

// Start begins a run. A repeat does nothing, or returns retryproof.ErrAlreadyFailed.
func (a *Agent) Start(ctx context.Context, tx *sql.Tx, run Run, goal string) error {
	const insert = `INSERT INTO agent_runs (account, id) VALUES ($1, $2) ON CONFLICT DO NOTHING`
	if _, err := tx.ExecContext(ctx, insert, run.Account, run.ID); err != nil {
		return err
	}
	_, err := a.step.Start(ctx, tx, run.scope(0), Step{Run: run, Transcript: []string{goal}})
	return err
}

// advance commits once for each step, so this is also the place to charge for it.
func (a *Agent) advance(ctx context.Context, tx *sql.Tx, step Step, reply Reply) (Step, error) {
	step.Number++
	step.Transcript = append(step.Transcript, reply.Text)
	step.Finished = reply.Final

	// A reply can beat GiveUp, so only the run's row shows that it was stopped.
	const advance = `UPDATE agent_runs SET step = $3 WHERE account = $1 AND id = $2 RETURNING stopped`
	var stopped bool
	if err := tx.QueryRowContext(ctx, advance, step.Run.Account, step.Run.ID, step.Number).Scan(&stopped); err != nil {
		return step, err
	}
	if step.Last = step.Finished || stopped || step.Number == maxSteps; step.Last {
		return step, nil
	}
	_, err := a.step.Start(ctx, tx, step.Run.scope(step.Number), step)
	return step, err
}

// Wait returns the run's last step. It returns a *retryproof.Failure if a step has failed, or was stopped
// before its reply.
func (a *Agent) Wait(ctx context.Context, run Run) (Step, error) {
	for number := 0; ; number++ {
		step, err := a.step.Wait(ctx, a.step.ID(run.scope(number)))
		if err != nil || step.Last {
			return step, err
		}
	}
}

// Stop ends a run, and cancels its running call. It is safe to repeat, and returns sql.ErrNoRows for an unknown run.
// Call it outside a transaction: a step's Commit locks the step and then the run, so locking both here could deadlock.
func (a *Agent) Stop(ctx context.Context, run Run) error {
	var number int
	err := a.Client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
		const stop = `UPDATE agent_runs SET stopped = true WHERE account = $1 AND id = $2 RETURNING step`
		return tx.QueryRowContext(ctx, stop, run.Account, run.ID).Scan(&number)
	})
	if err != nil {
		return err
	}

	err = a.Client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
		return a.step.GiveUp(ctx, tx, run.scope(number))
	})
	if _, ended := errors.AsType[*retryproof.EndedError](err); ended || errors.Is(err, retryproof.ErrNotFound) {
		return nil // the run has had its last step
	}
	return err
}
