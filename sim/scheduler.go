package sim

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// Scheduler hands the baton to one task at a time, in virtual time.
type Scheduler struct {
	now  time.Duration
	rand *rand.Rand
	// timers are sorted: the one that is due first is the last. A world has a few dozen.
	timers    []*timer
	processes []*Process
	current   *task
	// steps counts how often the baton was handed over.
	steps uint64
}

// NewScheduler returns a scheduler at time 0 whose choices come from the seed.
func NewScheduler(seed uint64) *Scheduler {
	return &Scheduler{rand: rand.New(rand.NewPCG(seed, 0x7265747279))}
}

// Now is the virtual time since the beginning.
func (s *Scheduler) Now() time.Duration { return s.now }

// task is one piece of work on a coroutine. It belongs to a process, which may die.
type task struct {
	process *Process
	run     func()
	on      *coroutine
	ended   bool
	// wake is the timer that will resume the task; nil when something else will.
	wake *timer
	// cause is why a wait ended early.
	cause error
}

// killed unwinds a task of a dead process.
type killed struct{}

// timer is something that happens at a time: a task goes on, or a function runs.
type timer struct {
	at       time.Duration
	priority uint64
	task     *task
	run      func()
}

// at schedules. Things that are due at one moment happen in an order of the seed.
func (s *Scheduler) at(when time.Duration, t *task, run func()) *timer {
	e := &timer{at: max(when, s.now), priority: s.rand.Uint64(), task: t, run: run}
	i, _ := slices.BinarySearchFunc(s.timers, e, func(a, b *timer) int {
		return cmp.Or(cmp.Compare(b.at, a.at), cmp.Compare(b.priority, a.priority))
	})
	s.timers = slices.Insert(s.timers, i, e)
	return e
}

// drop takes a timer out, unless it has fired.
func (s *Scheduler) drop(t *timer) { s.timers = remove(s.timers, t) }

// remove takes the first x out of a list.
func remove[T comparable](list []T, x T) []T {
	if i := slices.Index(list, x); i >= 0 {
		return slices.Delete(list, i, i+1)
	}
	return list
}

// After runs a function of the world, not of a process, after d.
func (s *Scheduler) After(d time.Duration, run func()) { s.at(s.now+d, nil, run) }

// Go starts a task of a process now, or after d.
func (s *Scheduler) Go(p *Process, d time.Duration, run func()) {
	t := &task{process: p, run: run}
	p.tasks = append(p.tasks, t)
	t.wake = s.at(s.now+d, t, nil)
}

// resume hands the baton to the task until it parks or ends.
func (s *Scheduler) resume(t *task) {
	before := s.current
	s.current = t
	if t.on == nil {
		t.on = idleCoroutine()
		t.on.job = t
	}
	t.on.next()
	s.current = before
	if t.ended {
		t.on.retire()
		t.on = nil
	}
}

// park gives the baton back until something wakes the task.
func (s *Scheduler) park() {
	t := s.current
	t.on.yield(struct{}{})
	if t.process.dead {
		panic(killed{})
	}
}

// wait parks the current task for d; it returns early, with the cause, when the
// context of the simulator that is given ends.
func (s *Scheduler) wait(c *simContext, d time.Duration) error {
	t := s.current
	if t.process.dead {
		panic(killed{})
	}
	if c != nil && c.Err() != nil {
		return c.cause()
	}
	t.cause = nil
	t.wake = s.at(s.now+d, t, nil)
	if c != nil {
		c.armUntil(s.now + d)
		c.waiting = append(c.waiting, waiter{task: t})
		defer c.leave(waiter{task: t})
	}
	s.park()
	return t.cause
}

// sleep parks the current task for d.
func (s *Scheduler) sleep(d time.Duration) { _ = s.wait(nil, d) }

// wakeEarly lets a task that waits go on now, and tells it why.
func (s *Scheduler) wakeEarly(t *task, cause error) {
	if t.ended || t.cause != nil {
		return
	}
	t.cause = cause
	if t.wake == nil || t.wake.at > s.now {
		s.drop(t.wake)
		t.wake = s.at(s.now, t, nil)
	}
}

// Run hands out the baton until nothing is due any more, or until the time is up.
func (s *Scheduler) Run(until time.Duration) {
	for len(s.timers) > 0 {
		last := len(s.timers) - 1
		e := s.timers[last]
		if e.at > until {
			s.now = max(s.now, until)
			return
		}
		s.now, s.timers = e.at, s.timers[:last]
		if e.run != nil {
			e.run()
		} else if e.task.wake = nil; !e.task.ended {
			s.steps++
			s.resume(e.task)
		}
	}
}

// Close ends all tasks of all processes, so that no coroutine is left behind.
func (s *Scheduler) Close() {
	for _, p := range s.processes {
		p.Kill()
	}
}

// MeasureSwitches measures the scheduler alone: two tasks that give the baton to
// each other n times. It returns switches per real second.
func MeasureSwitches(n int) float64 {
	s := NewScheduler(1)
	p := s.NewProcess("a")
	for range 2 {
		s.Go(p, 0, func() {
			for range n / 2 {
				s.sleep(time.Microsecond)
			}
		})
	}
	real := clock.System()
	began := real.Now()
	s.Run(time.Hour)
	s.Close()
	return float64(s.steps) / max(real.Now().Sub(began).Seconds(), 1e-9)
}
