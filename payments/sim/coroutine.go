package sim

import (
	"iter"
	"sync"
)

// coroutine runs simulated tasks, one after another. Coroutines are reused because growing a new
// stack for every request is expensive.
type coroutine struct {
	next  func() (struct{}, bool)
	stop  func()
	yield func(struct{}) bool
	job   *task
}

// idle is the pool of unused coroutines, shared by all simulations.
var idle struct {
	sync.Mutex
	free []*coroutine
}

const maxIdle = 2048

// idleCoroutine takes a coroutine from the pool or creates one.
func idleCoroutine() *coroutine {
	idle.Lock()
	defer idle.Unlock()
	if n := len(idle.free); n > 0 {
		c := idle.free[n-1]
		idle.free = idle.free[:n-1]
		return c
	}
	c := &coroutine{}
	// iter.Pull serves only as a coroutine: next resumes it, and yield suspends it. After each
	// task, it stays suspended until it is given another.
	c.next, c.stop = iter.Pull(func(yield func(struct{}) bool) {
		c.yield = yield
		for more := true; more; more = yield(struct{}{}) {
			c.work()
		}
	})
	return c
}

// work runs the task until it returns or its process is killed. Other panics propagate to the
// caller of Scheduler.Run.
func (c *coroutine) work() {
	t := c.job
	defer func() {
		c.job = nil
		t.ended = true
		t.process.tasks = remove(t.process.tasks, t)

		// A kill unwinds the task with a panic. The task's deferred functions may replace that panic's
		// value, so recover from any panic if the process is dead.
		if t.process.dead {
			_ = recover()
		}
	}()
	t.run()
}

// retire returns the coroutine to the pool, or stops it if the pool is full.
func (c *coroutine) retire() {
	idle.Lock()
	defer idle.Unlock()
	if len(idle.free) < maxIdle {
		idle.free = append(idle.free, c)
	} else {
		c.stop()
	}
}
