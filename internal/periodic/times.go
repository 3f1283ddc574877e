package periodic

import (
	"fmt"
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

// following returns the time to run after last. If last was planned by another schedule, it takes the
// place of this schedule's time in the same period, which is returned as replaced. Otherwise moving a
// job from 02:00 to 03:00 would run it twice on one day.
func (times Times) following(last time.Time) (next, replaced time.Time, err error) {
	first, second, err := times.twoAfter(last)
	if err != nil {
		return next, replaced, err
	}

	// Find out whether another schedule planned last, by asking for the time after last minus a
	// second. If last is one of this schedule's times, the result is last. If the schedule is
	// relative, such as "an hour from now", the result moves by that second. Otherwise it is first
	// again.
	earlier, err := times.After(last.Add(-time.Second))
	if err != nil {
		return next, replaced, err
	}
	changed := earlier.Equal(first)

	// After a change of location, go on from the same date and clock in the new one.
	if changed && !first.Equal(scheduler.Never) && !sameOffset(last, first.Location()) {
		year, month, day := last.Date()
		moved := time.Date(year, month, day, last.Hour(), last.Minute(), last.Second(), 0, first.Location())
		next, replaced, err = times.following(moved)
		if err != nil || next.After(last) {
			return next, replaced, err
		}
		return first, next, nil // next is not after the last committed time, so it could never run
	}

	if changed && samePeriod(last, first, second) {
		return second, first, nil
	}
	return first, time.Time{}, nil
}

func sameOffset(t time.Time, loc *time.Location) bool {
	_, own := t.Zone()
	_, other := t.In(loc).Zone()
	return own == other
}

// sooner returns p.next or, if this schedule would lose a whole period by waiting for that, its own
// next time. A yearly job that becomes a daily one thus does not wait for the end of the year.
func (times Times) sooner(p *plan, now time.Time) (time.Time, error) {
	if p.Tries > 0 {
		return p.next, nil // a time that has been attempted is finished first
	}
	if p.last.After(now) { // another replica's clock is ahead
		now = p.last
	}

	first, second, err := times.twoAfter(now)
	if err != nil {
		return time.Time{}, err
	}

	// Keep the plan if the last run was in the same period as first, which would then have two
	// runs.
	losesPeriod := p.ended() || second.Before(p.next)
	if losesPeriod && !samePeriod(p.last, first, second) {
		return first, nil
	}
	return p.next, nil
}

// samePeriod reports whether t is in the same year, month, week, day or shorter interval as first.
// The distance to second, the scheduled time after first, selects the unit.
func samePeriod(t, first, second time.Time) bool {
	if second.Equal(scheduler.Never) {
		return false // the last time of a schedule has no period
	}

	const day, daylightSaving = 24 * time.Hour, 2 * time.Hour
	t = t.In(first.Location())
	sameYear := t.Year() == first.Year()

	switch period := second.Sub(first); {
	case period >= 365*day-daylightSaving:
		return sameYear
	case period >= 28*day-daylightSaving:
		return sameYear && t.Month() == first.Month()
	case period >= 7*day-daylightSaving:
		year, week := t.ISOWeek()
		firstYear, firstWeek := first.ISOWeek()
		return year == firstYear && week == firstWeek
	case period >= day-daylightSaving:
		return sameYear && t.YearDay() == first.YearDay()
	default:
		return t.Truncate(period).Equal(first.Truncate(period))
	}
}

// catchUp returns the oldest of the latest limit times from planned to now, in the schedule's location,
// and the number of times before it.
func (times Times) catchUp(planned, now time.Time, limit int) (due time.Time, skipped int, err error) {
	next, _, err := times.following(planned)
	if err != nil {
		return due, 0, err
	}

	// The plan stores only a UTC offset. Restore the schedule's location, unless that would change
	// the date and clock that were planned.
	if sameOffset(planned, next.Location()) {
		planned = planned.In(next.Location())
	}

	kept := []time.Time{planned}
	for !next.After(now) {
		kept = append(kept, next)
		if len(kept) > limit {
			kept = kept[1:]
			skipped++
		}

		next, err = times.After(next)
		if err != nil {
			return due, 0, err
		}
	}
	return kept[0], skipped, nil
}
