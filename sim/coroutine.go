package sim

import (
	"iter"
	"sync"
)

// coroutine runs one job after another. It is used again because a coroutine's
// stack has grown by its first job, and growing it again for every request was a
// sixth of all the time.
type coroutine struct {
	next  func() (struct{}, bool)
	stop  func()
	yield func(struct{}) bool
	job   *task
}

// idle are the coroutines of all worlds that have no job, maxIdle at most.
var idle struct {
	sync.Mutex
	free []*coroutine
}

const maxIdle = 2048

// idleCoroutine returns one that has no job, a new one if need be.
func idleCoroutine() *coroutine {
	idle.Lock()
	defer idle.Unlock()
	if n := len(idle.free); n > 0 {
		c := idle.free[n-1]
		idle.free = idle.free[:n-1]
		return c
	}
	c := &coroutine{}
	c.next, c.stop = iter.Pull(func(yield func(struct{}) bool) {
		c.yield = yield
		for more := true; more; more = yield(struct{}{}) {
			c.work()
		}
	})
	return c
}

// work runs the job to its end, or until its process is found dead. A panic of
// the code under test goes on to whoever runs the scheduler.
func (c *coroutine) work() {
	t := c.job
	defer func() {
		c.job = nil
		t.ended = true
		t.process.tasks = remove(t.process.tasks, t)
		if r := recover(); r != nil {
			if _, ok := r.(killed); !ok {
				panic(r)
			}
		}
	}()
	t.run()
}

// retire keeps a coroutine whose job has ended for another one.
func (c *coroutine) retire() {
	idle.Lock()
	defer idle.Unlock()
	if len(idle.free) < maxIdle {
		idle.free = append(idle.free, c)
	} else {
		c.stop()
	}
}
