package retryproof

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/client"
	"github.com/retryproof/retryproof/store"
)

// Every has [Client.Run] call fn for each time of a schedule, in a transaction that commits once across
// all replicas. Call it at start-up. name is 1 to 64 letters, digits, '.', '_' or '-', and must not change.
//
// due is the scheduled time, in the schedule's location. Use it instead of the current time, because
// times that were missed run later, in order; see [ScheduleConfig]. A new job runs nothing for the past.
//
// After an error, a panic or a crash, fn runs again with backoff, and later times wait for it. It must
// therefore have no effect outside tx. To call another service, use [Runner.Start] with a key made from due.
//
// A [Failure] from fn also rolls back, but that time is then logged and skipped.
//
// Every returns an error on a sharded database, and in a service with a Region. See
// https://github.com/retryproof/retryproof/blob/main/docs/library/schedules.md for those, and for
// changing a schedule.
func (c *Client[Tx]) Every(
	name string, schedule Schedule, fn func(ctx context.Context, tx Tx, due time.Time) error,
	config ...ScheduleConfig,
) error {
	if len(config) > 1 {
		return store.Invalid("retryproof: Every takes at most one ScheduleConfig")
	}

	job := client.Periodic{Schedule: schedule}
	if len(config) > 0 {
		job.Timeout, job.CatchUp = config[0].Timeout, config[0].CatchUp
	}
	if fn != nil {
		job.Run = func(ctx context.Context, tx any, due time.Time) error { return fn(ctx, tx.(Tx), due) }
	}
	return c.core.Every(name, job)
}

// ScheduleConfig changes the defaults of [Client.Every], which takes at most one. Every field is optional.
type ScheduleConfig struct {
	// Timeout limits one attempt, instead of Config.Timeout. It also limits how long a frozen replica
	// can keep the job's locks. Defaults to 30 minutes.
	Timeout time.Duration

	// CatchUp is how far the job may fall behind. If more times are due, the oldest are skipped with a
	// warning in the log. Defaults to 100. Use 1 if only the latest run matters, and math.MaxInt if
	// every run does.
	CatchUp int
}

// Schedule is a series of times for [Client.Every]. [Daily] and [Interval] return one, and so does the
// parser of github.com/robfig/cron.
type Schedule interface {
	// Next returns the first scheduled time after t, or the zero time if there is none. t is in UTC.
	// The result must depend only on t.
	Next(t time.Time) time.Time
}

// Daily returns a schedule that is due at hour:minute on each calendar day in loc. If a daylight saving
// change repeats that time, only its first occurrence is due. If the change skips that time, the
// schedule is due at the moment when the clocks change.
//
// [Client.Every] reports invalid arguments.
func Daily(hour, minute int, loc *time.Location) Schedule {
	return client.Daily(hour, minute, loc)
}

// Interval returns a schedule whose times are d apart. They are aligned as by [time.Time.Truncate], so
// they do not depend on when a process starts: 15 minutes means :00, :15, :30 and :45 in UTC.
//
// d must be a positive whole number of seconds. [Client.Every] reports it otherwise.
func Interval(d time.Duration) Schedule { return client.Interval(d) }
