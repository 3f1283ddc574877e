package admin

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/engine"
)

// activity keeps the last hour of this process's telemetry ([retryproof.Observation]), in constant
// memory, for the console's overview page. Storing it in the database would add a write to every
// request.
type activity struct {
	clock clock.Clock
	since time.Time // when the counting began

	mu      sync.Mutex
	minutes [60]minute
	recent  [12]event // the latest observations, newest first
}

type minute struct {
	Start time.Time `json:"start"`
	// Handled counts the requests (excluding retries) and the messages processed in this minute.
	Handled    int64 `json:"handled"`
	Duplicates int64 `json:"duplicates"`  // retries and redeliveries that were deduplicated
	LagSeconds int64 `json:"lag_seconds"` // largest sampled age of an unsent outbox event
}

type event struct {
	At        time.Time `json:"at"`
	Component string    `json:"component"`
	Name      string    `json:"name,omitempty"`
	Event     string    `json:"event"`
	ID        string    `json:"id"`
}

// Observe implements retryproof.Observer. It adds o to the recent events and to the current
// minute's counts.
func (a *activity) Observe(o retryproof.Observation) {
	if o.Component == "inbox" && o.Event == "skipped" { // on a shared topic, these would hide all else
		return
	}

	now := a.clock.Now()
	a.mu.Lock()
	defer a.mu.Unlock()

	// The events "applied" and "duplicate" are about messages, and the others about requests.
	switch o.Event {
	case engine.ObservedFirst, "applied":
		a.minute(now).Handled++
	case engine.ObservedReplay, engine.ObservedBusy, engine.ObservedNotFinal, "duplicate":
		a.minute(now).Duplicates++
	}

	copy(a.recent[1:], a.recent[:])
	a.recent[0] = event{At: now, Component: o.Component, Name: o.Name, Event: o.Event, ID: o.ID}
}

// minute returns the counters for the minute that contains t, first resetting them if they are left
// over from another hour. The caller must hold a.mu.
func (a *activity) minute(t time.Time) *minute {
	start := t.UTC().Truncate(time.Minute)
	m := &a.minutes[start.Minute()]
	if !m.Start.Equal(start) {
		*m = minute{Start: start}
	}
	return m
}

// recordLag notes the age of the oldest unsent event, if it is the largest in the current minute.
// oldest is zero if the outbox is empty.
func (a *activity) recordLag(oldest time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if now := a.clock.Now(); !oldest.IsZero() {
		m := a.minute(now)
		m.LagSeconds = max(m.LagSeconds, int64(now.Sub(oldest).Seconds()))
	}
}

// snapshot returns the counts of the last 60 minutes, oldest first, and the latest observations,
// newest first.
func (a *activity) snapshot() (minutes []minute, recent []event) {
	a.mu.Lock()
	defer a.mu.Unlock()

	now := a.clock.Now()
	for ago := len(a.minutes) - 1; ago >= 0; ago-- {
		minutes = append(minutes, *a.minute(now.Add(-time.Duration(ago) * time.Minute)))
	}
	return minutes, slices.DeleteFunc(slices.Clone(a.recent[:]), func(e event) bool { return e.At.IsZero() })
}

// watchActivity starts collecting request counts and outbox lag for the console's overview page.
// Only the first call has an effect.
func (a *Admin) watchActivity() (err error) {
	sample := func(ctx context.Context) (int, error) {
		stats, err := a.Stats(ctx)
		a.activity.recordLag(stats.OldestEventAt)
		return 0, err
	}

	a.watch.Do(func() {
		a.activity.clock = a.service.Clock
		a.activity.since = a.now()
		extend.AddObserver(a.client, &a.activity)
		err = extend.AddTask(a.client, extend.Task{Name: "admin:lag", RunOnce: sample, Interval: 40 * time.Second})
	})
	return err
}
