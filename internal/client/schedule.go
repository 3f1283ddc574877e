package client

import (
	"errors"
	"time"
)

// Schedule mirrors retryproof.Schedule.
type Schedule interface {
	Next(t time.Time) time.Time
}

// Daily implements retryproof.Daily.
func Daily(hour, minute int, loc *time.Location) Schedule {
	err := errors.Join(
		require(hour >= 0 && hour < 24, "Daily requires an hour from 0 to 23"),
		require(minute >= 0 && minute < 60, "Daily requires a minute from 0 to 59"),
		require(loc != nil, "Daily requires a location, such as time.UTC"),
	)
	if err != nil {
		return invalidSchedule{err}
	}
	return daily{hour: hour, minute: minute, loc: loc}
}

type daily struct {
	hour, minute int
	loc          *time.Location
}

func (d daily) Next(t time.Time) time.Time {
	year, month, day := t.In(d.loc).Date()
	for ; ; day++ {
		next := d.reaches(time.Date(year, month, day, d.hour, d.minute, 0, 0, time.UTC))
		if next.After(t) {
			return next
		}
	}
}

// reaches returns the first moment at which clocks in d.loc show the date and time of wall, or a
// later one. wall is given in UTC. If daylight saving skips the rest of that day, it returns the
// day's last second.
//
// time.Date cannot do this: it does not specify its choice near a change of the clocks, and may
// even return the day before.
func (d daily) reaches(wall time.Time) time.Time {
	withOffsetAt := func(t time.Time) (moment time.Time, exists bool) {
		_, assumed := t.In(d.loc).Zone()
		moment = wall.Add(-time.Duration(assumed) * time.Second).In(d.loc)
		_, actual := moment.Zone()
		return moment, actual == assumed
	}

	// Try the UTC offsets of the day before and the day after, which differ if the clocks change.
	before, exists := withOffsetAt(wall.AddDate(0, 0, -1))
	if exists {
		return before
	}
	after, exists := withOffsetAt(wall.AddDate(0, 0, 1))
	if exists {
		return after
	}
	// Neither offset fits, so the clocks skip wall. Use the moment at which they change.
	change, _ := before.ZoneBounds()
	if change.Day() != wall.Day() { // the clocks skip the end of the day
		return change.Add(-time.Second)
	}
	return change
}

// Interval implements retryproof.Interval.
func Interval(d time.Duration) Schedule {
	if d <= 0 || d%time.Second != 0 {
		return invalidSchedule{invalid("Interval requires a positive whole number of seconds, not %v", d)}
	}
	return interval(d)
}

type interval time.Duration

func (i interval) Next(t time.Time) time.Time {
	return t.Truncate(time.Duration(i)).Add(time.Duration(i))
}

// invalidSchedule carries the error of a constructor to [Client.Every].
type invalidSchedule struct{ err error }

func (invalidSchedule) Next(time.Time) time.Time { return time.Time{} }
