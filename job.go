package retryproof

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
)

// Job is background work that may safely run twice, such as sending an email. [DefineJob] returns
// one. It is safe for concurrent use.
type Job[Tx, In any] struct {
	runner *Runner[Tx, In, struct{}, struct{}]
}

// JobConfig changes the defaults of a [Job]. Every field is optional.
type JobConfig[Tx, In any] struct {
	// MaxAttempts is how many times the function may fail or be interrupted before the job gives up.
	// The pauses double from 5 seconds to 10 hours. Defaults to 20, which takes about three days.
	MaxAttempts int

	// Timeout limits one attempt, and so how long a shutdown waits for it. Defaults to one minute.
	Timeout time.Duration

	// Concurrency limits the attempts in progress in each process, for each destination. Defaults to 8.
	Concurrency int

	// Rate limits the attempts per second of all replicas together. By default there is no limit.
	Rate float64

	// OnFailure runs in the transaction that ends a job without success, unless it was canceled.
	// failure is the one that the function returned, or has the code "gave-up", "expired" (see
	// [GiveUpAt]) or "operator". It runs again if an operator restarts the job and that fails too.
	// The message of "gave-up" is the function's last error, so do not show it to customers.
	OnFailure func(ctx context.Context, tx Tx, in In, failure *Failure) error

	// RenamedFrom is the name under which the job was first defined. Set it if jobs with that name are
	// unfinished, or if their keys must still count as used.
	RenamedFrom string

	// Destination names the server that a job calls, such as the host of a webhook, so that one which is
	// down delays no other. See Operation.Destination.
	Destination func(In) string

	// Redact returns what a finished job keeps of its input. See Operation.Redact.
	Redact func(In) In

	// TombstoneRetention is how long a job's key stays used after its record has expired. Zero means
	// forever. See Operation.TombstoneRetention.
	TombstoneRetention time.Duration
}

// DefineJob registers a function that [Client.Run] runs at least once for each [Job.Start]. Call it at
// start-up in every replica. name is as in [Define], and In is stored as JSON. At most one config is allowed.
//
// work runs outside any transaction. After an error, a panic or a crash it runs again, although the
// earlier run may have taken effect. If a second effect would do harm, use [Define] instead. The ID in
// [AttemptFromContext] is the same for every run, so a receiver can use it to drop duplicates.
//
// A [*Failure] ends the job immediately. [Throttled] and [NoEffect] do not use up an attempt, and are
// retried for three days. A job that has failed or given up needs no operator and pages none. The
// console lists it, and can run it again, until it expires after Config.Retention.Operations.
func DefineJob[Tx, In any](
	c *Client[Tx], name string, work func(ctx context.Context, in In) error, config ...JobConfig[Tx, In],
) (*Job[Tx, In], error) {
	var settings JobConfig[Tx, In]
	if len(config) > 0 {
		settings = config[0]
	}
	err := errors.Join(
		require(work != nil, "DefineJob requires a function"),
		require(len(config) <= 1, "DefineJob takes at most one JobConfig"),
		notNegative("JobConfig.MaxAttempts", settings.MaxAttempts),
		notNegative("JobConfig.Timeout", settings.Timeout),
		notNegative("JobConfig.Concurrency", settings.Concurrency),
		notNegative("JobConfig.Rate", settings.Rate),
	)
	if err != nil {
		return nil, err
	}

	runner, err := Define(c, name, settings.operation(work))
	if err != nil {
		return nil, err
	}
	return &Job[Tx, In]{runner}, nil
}

// operation returns the operation that a job is.
func (c JobConfig[Tx, In]) operation(work func(context.Context, In) error) Operation[Tx, In, struct{}, struct{}] {
	timeout := cmp.Or(c.Timeout, time.Minute)
	op := Operation[Tx, In, struct{}, struct{}]{
		Call: func(ctx context.Context, _ string, in In) (struct{}, error) {
			return struct{}{}, jobError(work(ctx, in))
		},
		Repeat:             Repeat{rule: engine.Repeat{Calls: cmp.Or(c.MaxAttempts, 20)}, chosen: true, job: true},
		Timeout:            timeout,
		Destination:        c.Destination,
		Redact:             c.Redact,
		RenamedFrom:        c.RenamedFrom,
		TombstoneRetention: c.TombstoneRetention,
		Recovery: RecoveryConfig{
			Rate:        c.Rate,
			Concurrency: c.Concurrency,
			Timeout:     2 * timeout, // a repeated call gets half of it
			Unchecked:   true,
		},
	}

	if c.OnFailure != nil {
		op.Abort = func(ctx context.Context, tx Tx, in In, failure *Failure) error {
			if failure == nil {
				return nil
			}
			return c.OnFailure(ctx, tx, in, failure)
		}
	}
	return op
}

// jobError converts the error of a job's function to that of a call. A job has no Lookup, so none of
// its errors may wait for evidence.
func jobError(err error) error {
	if failure, ok := core.Stated[*Failure](err); ok {
		final := *failure
		final.Conclusive = true
		return &final
	}
	if core.IsStated[*WaitError](err) || core.IsStated[*MismatchError](err) {
		return &core.Inner{Err: err}
	}
	return err
}

// Start stores a job in tx. It runs only if tx commits. scope.Key identifies it, so a second Start with
// the same scope and input does nothing. The options and errors are those of [Runner.Start].
func (j *Job[Tx, In]) Start(ctx context.Context, tx Tx, scope retrytype.Scope, in In, opts ...StartOption) error {
	return j.runner.Start(ctx, tx, scope, in, opts...)
}

// StartMany stores many jobs in tx, all or none, as [Runner.StartMany] does.
func (j *Job[Tx, In]) StartMany(ctx context.Context, tx Tx, items []StartItem[In]) error {
	return j.runner.StartMany(ctx, tx, items)
}

// Reschedule moves a job that has not run yet, as [Runner.Reschedule] does.
func (j *Job[Tx, In]) Reschedule(ctx context.Context, tx Tx, scope retrytype.Scope, opts ...StartOption) error {
	return j.runner.Reschedule(ctx, tx, scope, opts...)
}

// Cancel ends a job that is waiting for its first attempt or for a retry, in tx. An earlier attempt may
// have taken effect. It returns [retrytype.CodeStateChanged] if the job is running or has ended otherwise,
// and [retrytype.CodeNotFound] if there is none. tx can still commit after those two.
func (j *Job[Tx, In]) Cancel(ctx context.Context, tx Tx, scope retrytype.Scope) error {
	return j.runner.Cancel(ctx, tx, scope)
}

// Name returns the name that was passed to [DefineJob].
func (j *Job[Tx, In]) Name() string { return j.runner.label }

// ID returns the ID of the job with the given scope, whether or not it has been started.
func (j *Job[Tx, In]) ID(scope retrytype.Scope) retrytype.ID { return j.runner.ID(scope) }

// Get returns the job with the given ID, or [retrytype.CodeNotFound]. Its state is UNKNOWN between a
// failed attempt and the next.
func (j *Job[Tx, In]) Get(ctx context.Context, id retrytype.ID) (Record[In], error) {
	return j.runner.Get(ctx, id)
}
