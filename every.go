package retryproof

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/periodic"
	"github.com/retryproof/retryproof/store"
)

// EveryOption configures a job of [Client.Every].
type EveryOption func(*everyOptions)

type everyOptions struct {
	timeout time.Duration
	catchUp int
}

// WithJobTimeout limits one attempt at a job, instead of Config.Timeout. It also limits how long a
// frozen replica can keep the job's locks. The default is 30 minutes.
func WithJobTimeout(d time.Duration) EveryOption { return func(o *everyOptions) { o.timeout = d } }

// WithCatchUp sets how far a job may fall behind. If more than n times are due, the latest n run, and the
// older ones are skipped with a warning in the log. The default is 100. Use 1 if only the latest run
// matters, and math.MaxInt if every run does.
func WithCatchUp(n int) EveryOption { return func(o *everyOptions) { o.catchUp = n } }

// Every has [Client.Run] call fn for each time of a schedule, in a transaction that commits once across
// all replicas. Call it at start-up. name is 1 to 64 letters, digits, '.', '_' or '-', and must not change.
//
// due is the scheduled time, in the schedule's location. Use it instead of the current time, because
// times that were missed run later, in order; see [WithCatchUp]. A new job runs nothing for the past.
//
// After an error, a panic or a crash, fn runs again with backoff, and later times wait for it. It must
// therefore have no effect outside tx. To call another service, use [Runner.Start] with a key made from due.
//
// Every returns an error on a sharded database, and in a service with a Region. See
// docs/library/schedules.md for those, and for changing a schedule.
func (c *Client[Tx]) Every(
	name string, schedule Schedule, fn func(ctx context.Context, tx Tx, due time.Time) error, opts ...EveryOption,
) error {
	options := everyOptions{timeout: 30 * time.Minute, catchUp: 100}
	for _, opt := range opts {
		opt(&options)
	}
	err := errors.Join(
		checkName("the job's name", name),
		checkSchedule(schedule, c.config.Clock.Now()),
		require(fn != nil, "Every requires a function"),
		require(options.timeout > 0, "WithJobTimeout requires a positive duration"),
		require(options.catchUp > 0, "WithCatchUp requires a positive number"),
		require(c.region == "", "Every cannot be used in a service with a Region, because each Region would run the job; use Once"),
		require(!c.control.Scheduler.Sharded(), "Every cannot be used on a sharded database; use Once for each shard key"),
	)
	if err != nil {
		return err
	}

	job := &periodic.Job{
		Name:    name,
		Times:   schedule.Next,
		Timeout: options.timeout,
		CatchUp: options.catchUp,
		Check:   c.manifest.Check,
	}
	job.Transact = func(ctx context.Context, due time.Time, advance periodic.Advance) error {
		// All jobs count as one user of the budget, so that long ones leave room for other work.
		release, err := c.budget.AcquireLong(ctx, "schedules", options.timeout)
		if err != nil {
			return err
		}
		defer release()

		return c.transactWithRetry(ctx, store.TxOptions{Name: periodic.Kind}, func(ctx context.Context, tx Tx) error {
			// This comes first, so that even a function that commits tx itself is not repeated.
			if err := advance(ctx, c.db.Within(tx)); err != nil {
				return err
			}
			return fn(core.WithOrigin(ctx, c.originOfJob(name, due)), tx, due)
		})
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.ContainsFunc(c.jobs, func(other *periodic.Job) bool { return other.Name == name }) {
		return invalid("job %q is already defined", name)
	}
	c.jobs = append(c.jobs, job)

	// Have the new name compared with earlier releases before its task does any work. The comparison
	// waits for c.mu, so it includes what is added below.
	c.manifest.Changed()
	job.Add(c.control.Scheduler)
	return nil
}

func checkSchedule(schedule Schedule, now time.Time) error {
	if schedule == nil {
		return invalid("Every requires a schedule")
	}
	if s, ok := schedule.(invalidSchedule); ok {
		return s.err
	}
	if _, err := periodic.Times(schedule.Next).After(now); err != nil {
		return invalid("%v", err)
	}
	return nil
}
