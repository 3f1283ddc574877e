package sim

import (
	"cmp"
	"slices"
	"time"
)

// Scheduler runs one task at a time in virtual time.
type Scheduler struct {
	now  time.Duration
	rand dice
	// timers holds the pending timers, sorted with the earliest last. A simulation has only a few
	// dozen, so a slice is enough.
	timers    []*timer
	processes []*Process
	current   *task
	// steps counts task switches.
	steps uint64
}

// newScheduler returns a scheduler at time 0 whose choices come from the seed.
func newScheduler(seed uint64) *Scheduler {
	return &Scheduler{rand: newDice(seed, 0x7265747279)}
}

// Now returns the virtual time since the start of the run.
func (s *Scheduler) Now() time.Duration { return s.now }

// task is the simulated equivalent of a goroutine. It belongs to a process.
type task struct {
	process *Process
	run     func()
	on      *coroutine
	ended   bool
	// root is the request or loop that has started this task through Clock.Go, or the task itself.
	root *task
	// wake is the timer that will resume the task, if any.
	wake  *timer
	timer timer
	// cause is the error that interrupted the task's current wait, or nil.
	cause error
}

// killed is the panic value that unwinds the tasks of a dead process.
type killed struct{}

// timer resumes a task or runs a function at a given time.
type timer struct {
	at       time.Duration
	priority uint64
	task     *task
	run      func()
}

// at adds a timer that resumes t, or calls run, at time when. The seed determines the order of
// timers with the same time.
func (s *Scheduler) at(when time.Duration, t *task, run func()) *timer {
	// A task waits for one timer at a time, so it reuses the same one.
	var e *timer
	if t != nil {
		e = &t.timer
	} else {
		e = new(timer)
	}

	*e = timer{at: max(when, s.now), priority: s.rand.Uint64(), task: t, run: run}
	i, _ := slices.BinarySearchFunc(s.timers, e, func(a, b *timer) int {
		if a.at != b.at {
			return cmp.Compare(b.at, a.at)
		}
		return cmp.Compare(b.priority, a.priority)
	})
	s.timers = slices.Insert(s.timers, i, e)
	return e
}

// drop cancels t if it is pending. t may be nil.
func (s *Scheduler) drop(t *timer) { s.timers = remove(s.timers, t) }

// remove deletes the first occurrence of x.
func remove[T comparable](list []T, x T) []T {
	if i := slices.Index(list, x); i >= 0 {
		return slices.Delete(list, i, i+1)
	}
	return list
}

// After calls run after d, outside any process. The function must not block.
func (s *Scheduler) After(d time.Duration, run func()) { s.at(s.now+d, nil, run) }

// Go starts a task in process p after d.
func (s *Scheduler) Go(p *Process, d time.Duration, run func()) { s.start(p, d, run) }

// start creates a task that calls run in process p after d, and returns it.
func (s *Scheduler) start(p *Process, d time.Duration, run func()) *task {
	t := &task{process: p, run: run}
	t.root = t
	p.tasks = append(p.tasks, t)
	t.wake = s.at(s.now+d, t, nil)
	return t
}

// resume runs the task until it blocks or returns.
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

// suspend yields to the scheduler until the task is resumed.
func (s *Scheduler) suspend() {
	t := s.current
	t.on.yield(struct{}{})
	t.process.unwindIfDead()
}

// wait blocks the current task for d. If the context c is not nil and is canceled or expires first,
// wait returns the cause.
func (s *Scheduler) wait(c *simContext, d time.Duration) error {
	t := s.current
	t.process.unwindIfDead()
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
	s.suspend()
	return t.cause
}

// sleep blocks the current task for d.
func (s *Scheduler) sleep(d time.Duration) { _ = s.wait(nil, d) }

// wakeEarly interrupts the task's wait, which then returns cause.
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

// Run fires timers in order until the given time, or until none is left.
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
			continue
		}

		e.task.wake = nil
		if !e.task.ended {
			s.steps++
			s.resume(e.task)
		}
	}
}

// Close kills all processes to release their coroutines.
func (s *Scheduler) Close() {
	for _, p := range s.processes {
		p.Kill()
	}
}
