package periodic

import (
	"fmt"
	"math"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/scheduler"
)

// Times is the Next method of the application's schedule.
type Times func(time.Time) time.Time

// After returns the first scheduled time after t, or scheduler.Never if there is none.
func (times Times) After(t time.Time) (next time.Time, err error) {
	if t.Equal(scheduler.Never) {
		return t, nil
	}
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("the schedule's Next panicked: %s", clip.Panic(value))
		}
	}()

	// Cron parsers use the location of t, which must not depend on the replica.
	next = times(t.UTC()).Truncate(clock.Precision)
	if next.IsZero() || next.After(scheduler.Never) {
		return scheduler.Never, nil
	}
	if !next.After(t) {
		return time.Time{}, fmt.Errorf("the schedule's Next(%v) returned %v, which is not later", t.UTC(), next)
	}
	return next, nil
}

func (times Times) twoAfter(t time.Time) (first, second time.Time, err error) {
	first, err = times.After(t)
	if err != nil {
		return first, second, err
	}
	second, err = times.After(first)
	return first, second, err
}

// The calendar periods, each by its shortest length.
const (
	daylightSaving = 2 * time.Hour

	daily   = 24*time.Hour - daylightSaving
	weekly  = 7*24*time.Hour - daylightSaving
	monthly = 28*24*time.Hour - daylightSaving
	yearly  = 365*24*time.Hour - daylightSaving
)

// periodAfter returns the distance between the next two times after t, rounded down to a calendar
// period if it is a day or more.
func (times Times) periodAfter(t time.Time) (time.Duration, error) {
	first, second, err := times.twoAfter(t)
	return periodBetween(first, second), err
}

// periodBetween returns the distance between two scheduled times, rounded down to a year, month,
// week or day if it is that long. It is the largest Duration if the schedule has no second time.
func periodBetween(first, second time.Time) time.Duration {
	if second.Equal(scheduler.Never) {
		return math.MaxInt64
	}
	distance := second.Sub(first)
	for _, period := range []time.Duration{yearly, monthly, weekly, daily} {
		if distance >= period {
			return period
		}
	}
	return distance
}

// next returns the scheduled time to run after last, the latest committed run, which is zero if
// there is none. planned is the stored next time, and addedAt is when this process began to use the
// schedule.
//
// A release with another schedule may have run last and chosen planned. next compares the periods
// of the two schedules, so that the change neither repeats a period nor catches up on times from
// before it.
func (times Times) next(last run, planned, addedAt time.Time) (time.Time, error) {
	if last.due.IsZero() {
		return times.first(planned, addedAt)
	}
	period, err := times.periodAfter(last.due)
	if err != nil {
		return time.Time{}, err
	}

	// The schedule's period has grown, as from daily to monthly. The last daily run does not count as
	// that month's run, so no time is skipped.
	if last.period < period {
		return times.After(last.due)
	}

	next, err := times.following(last.local())
	if err != nil || last.period == period {
		return next, err
	}

	// The schedule's period has shrunk, as from monthly to daily. The days before that deploy were not
	// missed, so do not catch up on them.
	first, err := times.first(planned, addedAt)
	if err != nil {
		return time.Time{}, err
	}
	if first.After(next) {
		return first, nil
	}
	return next, nil
}

// first returns the time at which a new schedule begins: normally its first time after addedAt,
// when this process began to use it. If the stored time planned is earlier, the schedule begins
// there, or at its first time after that.
func (times Times) first(planned, addedAt time.Time) (time.Time, error) {
	first, err := times.After(addedAt)
	if err != nil || !first.After(planned) {
		return first, err
	}

	// The plan is from before this process started. A restart must not postpone it.
	own, err := times.includes(planned)
	if err != nil {
		return time.Time{}, err
	}
	if own {
		return planned.In(first.Location()), nil
	}
	return times.After(planned)
}

// includes reports whether t can be a time of this schedule. It compares the next time after t with the
// next time after one second earlier. With a fixed schedule, the two differ only if a scheduled time
// falls in that second. With a relative schedule such as "an hour from now", they always differ, so any
// t is accepted.
func (times Times) includes(t time.Time) (bool, error) {
	next, err := times.After(t)
	if err != nil {
		return false, err
	}
	earlier, err := times.After(t.Add(-time.Second))
	return !earlier.Equal(next), err
}

// following returns the time to run after last. If last was run under another schedule, it counts as
// this schedule's run for the same period, such as the same day. Otherwise moving a job from 02:00 to
// 03:00 would run it twice on one day.
func (times Times) following(last time.Time) (time.Time, error) {
	first, second, err := times.twoAfter(last)
	if err != nil || first.Equal(scheduler.Never) {
		return first, err
	}
	own, err := times.includes(last)
	if err != nil || own {
		return first, err
	}

	// After a change of location, go on from the same date and clock in the new one.
	if !sameOffset(last, first.Location()) {
		year, month, day := last.Date()
		moved := time.Date(year, month, day, last.Hour(), last.Minute(), last.Second(), 0, first.Location())
		next, err := times.following(moved)
		if err != nil || next.After(last) {
			return next, err
		}
		return first, nil // next is not after the last committed time, so it could never run
	}

	if samePeriod(last, first, second) {
		return second, nil
	}
	return first, nil
}

func sameOffset(t time.Time, loc *time.Location) bool {
	_, own := t.Zone()
	_, other := t.In(loc).Zone()
	return own == other
}

// samePeriod reports whether t is in the same year, month, week, day or shorter interval as first.
// The distance to second, the scheduled time after first, selects the unit.
func samePeriod(t, first, second time.Time) bool {
	if second.Equal(scheduler.Never) {
		return false // the last time of a schedule has no period
	}

	t = t.In(first.Location())
	sameYear := t.Year() == first.Year()

	switch period := periodBetween(first, second); period {
	case yearly:
		return sameYear
	case monthly:
		return sameYear && t.Month() == first.Month()
	case weekly:
		year, week := t.ISOWeek()
		firstYear, firstWeek := first.ISOWeek()
		return year == firstYear && week == firstWeek
	case daily:
		return sameYear && t.YearDay() == first.YearDay()
	default:
		return t.Truncate(period).Equal(first.Truncate(period))
	}
}

// catchUp chooses the scheduled time to run when all those from next to now are overdue. It keeps at
// most limit of them, the most recent ones. It returns the oldest time that it keeps, and the number of
// earlier times that it skips. next must not be after now.
func (times Times) catchUp(next, now time.Time, limit int) (oldest run, skipped int, err error) {
	var kept []time.Time
	for !next.After(now) {
		kept = append(kept, next)
		if len(kept) > limit {
			kept = kept[1:]
			skipped++
		}

		next, err = times.After(next)
		if err != nil {
			return run{}, 0, err
		}
	}

	oldest.due = kept[0]
	_, oldest.offset = oldest.due.Zone()
	oldest.period, err = times.periodAfter(oldest.due)
	return oldest, skipped, err
}
