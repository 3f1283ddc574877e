package apptest

import (
	"context"
	"sync"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// Step runs one background task once.
func (a *App) Step(name string) (int, error) {
	a.Helper()
	for _, task := range a.Tasks() {
		if task.Name == name {
			return task.RunOnce(a.Context())
		}
	}
	a.Fatalf("no task named %q", name)
	return 0, nil
}

// WantStep runs a task once, and checks how many items it has processed.
func (a *App) WantStep(name string, want int) {
	a.Helper()
	if got, err := a.Step(name); got != want || err != nil {
		a.Fatalf("task %s: got %d, %v; want %d", name, got, err, want)
	}
}

// WantFinished runs a recovery task once, and checks how many operations that has finished.
func (a *App) WantFinished(name string, want int) {
	a.Helper()
	a.finished.Store(0)
	_, err := a.Step(name)
	if got := int(a.finished.Swap(0)); got != want || err != nil {
		a.Fatalf("task %s: finished %d, %v; want %d", name, got, err, want)
	}
}

// Drain runs every task until none has work.
func (a *App) Drain() {
	for busy := true; busy; {
		busy = false
		for _, task := range a.Tasks() {
			n, _ := task.RunOnce(a.Context())
			busy = busy || n > 0
		}
	}
}

// DrainFor advances the manual clock by d, one second at a time, and calls [App.Drain] before each step.
func (a *App) DrainFor(d time.Duration) {
	for range d / time.Second {
		a.Drain()
		a.Clock.Advance(time.Second)
	}
}

// Idle advances the processes' shared manual clock by d, one minute at a time. After each minute, every
// process runs its background tasks.
func Idle(d time.Duration, processes ...*App) {
	for range d / time.Minute {
		processes[0].Clock.Advance(time.Minute)
		for _, p := range processes {
			p.Drain()
		}
	}
}

// Background runs the client until the test ends.
func (a *App) Background() {
	var run sync.WaitGroup
	run.Go(func() { Equal(a, "result of Run", a.Client.Run(a.Context()), nil) })
	a.Cleanup(run.Wait)
	synctest.Wait()
}

// Pass lets virtual time pass, and waits until the background work is blocked.
func (a *App) Pass(d time.Duration) {
	a.Must(clock.System().Sleep(a.Context(), d))
	synctest.Wait()
}

// Elapse lets virtual time pass, in a function that runs only under synctest.Test.
func Elapse(d time.Duration) { _ = clock.System().Sleep(context.Background(), d) }
