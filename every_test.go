package retryproof_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

const jobTask = "schedule:job"

var hourly = retryproof.Interval(time.Hour)

type scheduleFunc func(time.Time) time.Time

func (f scheduleFunc) Next(t time.Time) time.Time { return f(t) }

// recordRun credits an account that is named after the day of the month and the time.
func recordRun(ctx context.Context, tx store.DB, due time.Time) error {
	return credit(ctx, tx, due.Format("02/15:04"), 1)
}

func (a *app) withJob(schedule retryproof.Schedule, opts ...retryproof.EveryOption) *app {
	a.Helper()
	a.must(a.Every("job", schedule, recordRun, opts...))
	a.runJobAfter(0)
	return a
}

func (a *app) runJobAfter(d time.Duration) {
	a.Helper()
	a.clock.Advance(d)
	for n := 1; n > 0; {
		var err error
		n, err = a.step(jobTask)
		a.must(err)
	}
}

// runs returns what recordRun has committed, including duplicates.
func (a *app) runs() (runs []string) {
	rows, err := accounts.Rows(a.Context(), a.db.Store, store.List{Limit: 100})
	a.must(err)
	for _, row := range rows {
		runs = append(runs, slices.Repeat([]string{row.name}, row.balance)...)
	}
	return runs
}

func (a *app) wantRuns(want string) {
	a.Helper()
	equal(a, "runs", strings.Join(a.runs(), " "), want)
}

func TestEvery_RejectsInvalidArguments(t *testing.T) {
	t.Parallel()
	a := newApp(t).withJob(hourly)
	a.wantInvalid(a.Every("job", hourly, recordRun), "job")
	a.wantInvalid(a.Every("", nil, nil, retryproof.WithCatchUp(0), retryproof.WithJobTimeout(0)),
		"name", "schedule", "function", "WithCatchUp", "WithJobTimeout")
	a.wantInvalid(a.Every("b", retryproof.Daily(24, 60, nil), recordRun), "hour", "minute", "location")
	a.wantInvalid(a.Every("b", retryproof.Interval(5), recordRun), "Interval")
	a.wantInvalid(a.Every("b", scheduleFunc(time.Time.UTC), recordRun), "Next")

	regional := newApp(t, func(c *retryproof.Config) {
		c.Service, c.Topology.StrongClaims, c.KeyStore = "shop@eu", true, memory.New()
	})
	a.wantInvalid(regional.Every("b", hourly, recordRun), "Region")
}

func TestEvery_CatchesUpWithinItsLimit(t *testing.T) {
	t.Parallel()
	a := newApp(t).withJob(hourly, retryproof.WithCatchUp(2))
	a.wantRuns("")
	a.runJobAfter(2 * time.Hour)
	a.runJobAfter(5 * time.Hour)
	a.wantRuns("01/01:00 01/02:00 01/06:00 01/07:00")
	a.wantLog("skipped=3")
}

func TestEvery_CommitsOnceAfterLostAcknowledgementAndAnyRetention(t *testing.T) {
	t.Parallel()
	yearly := scheduleFunc(func(t time.Time) time.Time { return t.AddDate(1, 0, 0) })
	a := newApp(t).withJob(yearly)
	a.clock.Advance(13 * month)
	a.db.loseAck("schedule", true)
	equal(t, "failed", errOf(a.step(jobTask)) != nil, true)

	a.clock.Advance(6 * month)
	b := a.replica()
	b.must(errOf(b.step("prune")))
	b.withJob(yearly).wantRuns("01/00:00")
}

func TestEvery_PausedReplicaCannotRepeatATime(t *testing.T) {
	t.Parallel()
	a := newApp(t).withJob(hourly)
	b := a.replica().withJob(hourly)
	a.db.intercept = func(name string, call func() error) error {
		switch name {
		case "schedule.renew":
			return store.Unavailable(errBoom)
		case "schedule":
			b.runJobAfter(time.Minute)
			b.wantRuns("01/01:00")
		}
		return call()
	}
	a.runJobAfter(time.Hour)
	a.wantRuns("01/01:00")
}

func TestEvery_RelativeScheduleIsSharedAndMayEnd(t *testing.T) {
	t.Parallel()
	schedule := scheduleFunc(func(t time.Time) time.Time {
		if t.Hour() >= 3 {
			return time.Time{}
		}
		return t.Add(time.Hour)
	})
	a := newApp(t).withJob(schedule)
	a.clock.Advance(7 * time.Minute)
	b := a.replica().withJob(schedule)
	for range 10 {
		a.runJobAfter(20 * time.Minute)
		b.runJobAfter(20 * time.Minute)
	}
	a.wantRuns("01/01:00 01/02:00 01/03:00")
}

func TestEvery_ScheduleThatStopsAdvancingFails(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.must(a.Every("job", scheduleFunc(func(time.Time) time.Time { return start.Add(time.Hour) }), recordRun))
	a.clock.Advance(time.Hour)
	equal(t, "failed", errOf(a.step(jobTask)) != nil, true)
	a.wantRuns("")
}

func TestEvery_TwoReleasesRunOncePerDay(t *testing.T) {
	t.Parallel()
	for _, hours := range [][2]int{{2, 3}, {3, 2}, {1, 23}, {23, 1}} {
		a := newApp(t).withJob(retryproof.Daily(hours[0], 0, time.UTC))
		releases := []*app{a, a.replica().withJob(retryproof.Daily(hours[1], 0, time.UTC))}
		for hour := range 6 * 24 {
			first := hour / 24 % 2
			releases[first].runJobAfter(time.Hour)
			releases[1-first].runJobAfter(0)
		}

		days := ""
		for _, run := range a.runs() {
			days += run[:3]
		}
		equal(t, "days", days, "01/02/03/04/05/06/")
	}
}

func TestEvery_FasterScheduleDoesNotWaitForThePlannedRun(t *testing.T) {
	t.Parallel()
	a := newApp(t).withJob(retryproof.Daily(23, 0, time.UTC))
	a.clock.Advance(5 * time.Hour)
	a.replica().withJob(hourly).runJobAfter(2 * time.Hour)
	a.wantRuns("01/06:00 01/07:00")
}

func TestEvery_RenameIsAnUnsafeRelease(t *testing.T) {
	t.Parallel()
	a := newApp(t).withJob(hourly)
	for _, unrelated := range [][]string{nil, {"schedule job"}} {
		b := a.replica(func(c *retryproof.Config) { c.Unrelated = unrelated })
		b.must(b.Every("other", hourly, recordRun))
		_, err := b.step("schedule:other")
		equal(t, "unsafe", errors.Is(err, retryproof.ErrUnsafeRelease), unrelated == nil)
	}
}

func TestEvery_RemovedJobIsNotWaitingWork(t *testing.T) {
	t.Parallel()
	a := newApp(t).withJob(hourly)
	a.runJobAfter(time.Hour)
	a.clock.Advance(month)

	q, _, err := a.replica().Control().Locate(t.Context(), "schedule/job")
	a.must(err)
	equal(t, "stopped", q.Schedule.Stopped, true)
	equal(t, "last run", q.Schedule.LastRun, start.Add(time.Hour))
	equal(t, "waiting", q.Count("waiting"), "0")
}

func TestEvery_SlowAndFailingJobsDelayNoOther(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var slow, quick, broken atomic.Int64
		var repaired atomic.Bool
		var client *retryproof.Client[store.DB]
		db := memory.New()

		for range 2 {
			var err error
			client, err = retryproof.New(db, retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)})
			equal(t, "error", err, nil)
			every := func(name string, d time.Duration, f func()) {
				run := func(context.Context, store.DB, time.Time) error { f(); return nil }
				equal(t, "error", client.Every(name, retryproof.Interval(d), run), nil)
			}

			every("quick", time.Minute, func() { quick.Add(1) })
			every("slow", time.Hour, func() {
				slow.Add(1)
				time.Sleep(10 * time.Minute)
			})
			every("broken", time.Hour, func() {
				broken.Add(1)
				if !repaired.Load() {
					panic(errBoom)
				}
			})
			go func(c *retryproof.Client[store.DB]) { _ = c.Run(t.Context()) }(client)
		}

		time.Sleep(69*time.Minute + 30*time.Second)
		equal(t, "quick runs", quick.Load(), 69)
		equal(t, "backs off", broken.Load() > 3 && broken.Load() < 20, true)
		equal(t, "failing", strings.Join(client.Control().FailingTasks(time.Minute), " "), "schedule:broken")

		repaired.Store(true)
		time.Sleep(20 * time.Minute)
		equal(t, "slow attempts", slow.Load(), 1)
		equal(t, "failing", len(client.Control().FailingTasks(0)), 0)
	})
}

func TestEvery_RerunKeepsTheIDsAndAgeOfItsWork(t *testing.T) {
	t.Parallel()
	m := watchedMailer(newApp(t))
	deliver := m.recordEventIDs()
	m.must(m.Every("job", hourly, func(ctx context.Context, tx store.DB, _ time.Time) error {
		if err := m.op.Start(ctx, tx, scope, "ann"); err != nil {
			return err
		}
		return m.Publish(ctx, tx, retryproof.Event{})
	}))
	deliver()
	rewind := m.snapshot()
	m.runJobAfter(time.Hour)
	first := deliver()
	m.after(0, 1, retrytype.StateSucceeded)

	rewind()
	m.switchOver()
	m.runDue() // it records the loss
	m.runJobAfter(time.Minute)
	if again := deliver(); len(first) != 1 || !slices.Equal(first, again) {
		t.Errorf("got the events %q and then %q, want the same one", first, again)
	}
	m.after(time.Minute, 1, retrytype.StateUnknown)
}

func TestEvery_RunsEachDateOnceAfterAChangeOfLocation(t *testing.T) {
	t.Parallel()
	for _, hours := range []int{-5, 9} {
		first := newApp(t)
		var days []int
		run := func(_ context.Context, _ store.DB, due time.Time) error {
			days = append(days, due.Day())
			return nil
		}

		for _, loc := range []*time.Location{time.UTC, time.FixedZone("", hours*3600)} {
			a := first.replica()
			a.must(a.Every("billing", retryproof.Daily(2, 30, loc), run))
			for range 54 {
				a.must(errOf(a.step("schedule:billing")))
				a.clock.Advance(time.Hour)
			}
		}
		equal(t, "days", fmt.Sprint(days), "[1 2 3 4 5]")
	}
}
