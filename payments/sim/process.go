package sim

import (
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// Process is a simulated OS process with its own clock and tasks. A restart creates a new Process.
type Process struct {
	// Name identifies the process in traces, such as "api-1".
	Name      string
	scheduler *Scheduler
	tasks     []*task
	dead      bool
	// offset and drift are the error of the process's clock: it shows scheduler time plus offset,
	// and runs fast by the fraction drift (1e-5 is 10 ppm).
	offset time.Duration
	drift  float64
	// region is the number of the Region in which the process runs, from 0.
	region int
	// pausedUntil is the earliest time at which the tasks of a paused process may resume.
	pausedUntil time.Duration
}

// NewProcess creates a process with an accurate clock.
func (s *Scheduler) NewProcess(name string) *Process {
	p := &Process{Name: name, scheduler: s}
	s.processes = append(slices.DeleteFunc(s.processes, (*Process).Dead), p)
	return p
}

// Dead reports whether the process was killed.
func (p *Process) Dead() bool { return p.dead }

// Kill terminates the process by unwinding each of its tasks. It does not return if the calling
// task belongs to p.
func (p *Process) Kill() {
	if p.dead {
		return
	}
	p.dead = true
	s := p.scheduler
	for _, t := range slices.Clone(p.tasks) {
		if t == s.current {
			continue
		}
		s.drop(t.wake)
		t.wake = nil
		if t.on == nil { // not started yet
			t.ended = true
			continue
		}
		s.resume(t) // the task unwinds
	}
	if s.current != nil && s.current.process == p {
		panic(killed{})
	}
}

// unwindIfDead ends the calling task if its process p was killed.
func (p *Process) unwindIfDead() {
	if p.dead {
		panic(killed{})
	}
}

// pause suspends the process's tasks for d, like a long garbage collection or a VM migration. Its
// clock keeps running.
func (p *Process) pause(d time.Duration) {
	p.pausedUntil = max(p.pausedUntil, p.scheduler.now+d)
}

// resumeAfterPause blocks the current task while its process is paused. Calls already in flight
// still take effect.
func (p *Process) resumeAfterPause() {
	p.unwindIfDead()
	for p.pausedUntil > p.scheduler.now {
		s := p.scheduler
		s.current.wake = s.at(p.pausedUntil, s.current, nil)
		s.suspend()
	}
}

// Epoch is the wall-clock time at which every simulation starts.
var Epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// trueTime converts a time on the process's clock to scheduler time.
func (p *Process) trueTime(shown time.Time) time.Duration {
	return time.Duration(float64(shown.Sub(Epoch)-p.offset) / (1 + p.drift))
}

// clockNow returns the time on the process's clock. Unlike Sleep, it does not unwind the calling task
// if the process is dead. The caller may hold a mutex, and unwinding could leave it locked, which
// would block the deferred calls of the process's other tasks.
func (p *Process) clockNow() time.Time {
	n := p.scheduler.now
	return Epoch.Add((n + time.Duration(float64(n)*p.drift) + p.offset).Truncate(clock.Precision))
}
