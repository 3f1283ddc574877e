// Package worker calls steps in background loops. A step does a bounded amount of work and returns,
// and must be safe to run at any time and in several processes at once.
//
// A panic or runtime.Goexit in a step terminates the process. Steps tolerate crashes, whereas a
// loop that stopped silently would go unnoticed.
package worker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/entropy"
)

// Loop is a function that is called repeatedly in the background, and its schedule. The pauses
// between calls get up to 25% of jitter.
type Loop struct {
	// Name identifies the loop in logs.
	Name string

	// Step does a bounded amount of work and returns the number of items that it processed.
	Step func(ctx context.Context) (int, error)

	// Timeout limits each call of Step if the loop runs in a [Group]. Leave it zero only if
	// everything that Step calls has its own timeout.
	Timeout time.Duration

	// Idle is the pause after a call of Step that found no work. Defaults to 100 ms.
	Idle time.Duration

	// Polls marks a Step that polls a database. A slow call that found no work is then followed by a
	// longer pause, up to MaxBackoff. This limits the load on PostgreSQL, where even an empty poll
	// visits every deleted row that an old snapshot keeps from being vacuumed.
	Polls bool

	// Passive makes [Run] wait for Wake, or for five minutes, instead of Idle after a call that found no
	// work, because another loop polls for this one.
	Passive bool

	// MaxBackoff limits the pause after errors, which doubles from Idle. Defaults to 10 s.
	MaxBackoff time.Duration

	// Concurrency limits the concurrent calls of Step. A call that found work starts a helper
	// goroutine, which calls Step until it finds none. Defaults to 1.
	Concurrency int

	// MinBatch is the number of items that a call of Step must process for the next call to start
	// immediately. After fewer items, the loop pauses. Defaults to 1.
	MinBatch int

	// Wake, if set, interrupts the pause between calls of Step when it is notified of new work.
	Wake *Signal

	// Drain, if set, is called when all loops of a [Group] have stopped. It must limit its own time.
	Drain func(ctx context.Context)
}

// Config configures [Run]. The zero value is valid.
type Config struct {
	// Grace is how long a Loop.Step call in progress may continue after the context passed to [Run]
	// is canceled. Defaults to 10 s.
	Grace time.Duration

	// Logger receives one line when a step starts failing and one when it recovers.
	// Defaults to slog.Default().
	Logger *slog.Logger

	Clock clock.Clock    // times pauses and timeouts; defaults to the system clock
	Rand  entropy.Source // randomizes the pauses between Loop.Step calls; defaults to crypto/rand
}

// Validate reports every invalid field.
func (l Loop) Validate() error {
	var errs []error
	if l.Step == nil {
		errs = append(errs, fmt.Errorf("worker: loop %q has no Step function", l.Name))
	}
	if l.Idle < 0 || l.MaxBackoff < 0 || l.Concurrency < 0 {
		errs = append(errs, fmt.Errorf("worker: Idle %v, MaxBackoff %v and Concurrency %d of loop %q must not be negative", l.Idle, l.MaxBackoff, l.Concurrency, l.Name))
	}
	return errors.Join(errs...)
}

// Validate reports an invalid field.
func (c Config) Validate() error {
	if c.Grace < 0 {
		return fmt.Errorf("worker: Grace %v must not be negative", c.Grace)
	}
	return nil
}

// Run runs each loop in a goroutine until ctx is canceled, and then waits for running steps. It
// panics before calling any step if config or a loop is invalid.
func Run(ctx context.Context, config Config, loops ...Loop) {
	errs := []error{config.Validate()}
	for _, l := range loops {
		errs = append(errs, l.Validate())
	}
	if err := errors.Join(errs...); err != nil {
		panic(err)
	}
	config.Grace = cmp.Or(config.Grace, 10*time.Second)
	config.Clock = cmp.Or(config.Clock, clock.System())
	config.Rand = cmp.Or(config.Rand, entropy.System())
	config.Logger = cmp.Or(config.Logger, slog.Default())

	// Steps outlive ctx by Grace, so that they can record what they have already done.
	stepCtx, cut := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cut(context.Canceled)
	stop := context.AfterFunc(ctx, func() {
		if config.Clock.Sleep(stepCtx, config.Grace) == nil {
			cut(context.DeadlineExceeded)
		}
	})
	defer stop()
	var running sync.WaitGroup
	for _, l := range loops {
		c := &runner{Loop: l, config: config, ctx: ctx, running: &running}
		c.stepCtx = context.WithValue(stepCtx, runnerKey{}, c)
		running.Add(1)
		go func() {
			c.run(ctx)
			running.Done() // not deferred: a panic must not let Run return before the process ends
		}()
	}
	running.Wait()
}

// runner holds the state shared by all goroutines that run one [Loop].
type runner struct {
	Loop
	config       Config
	ctx, stepCtx context.Context
	running      *sync.WaitGroup
	substitutes  atomic.Int32

	mu       sync.Mutex
	helpers  int
	failures int
	failedAt time.Time
}

// quietPeriod is how long a failing loop must go without an error before it is logged as recovered,
// unless it processes an item sooner. It is longer than the default maximum retry delay of a failed
// event or message, so that the wait between two retries is not mistaken for recovery.
const quietPeriod = 2 * time.Minute

// pausePerPoll limits the database load of a polling loop (see [Loop.Polls]): after a poll that
// found no work, the loop pauses for this many times as long as the poll took, between Loop.Idle
// and Loop.MaxBackoff.
const pausePerPoll = 20

// run calls Loop.Step repeatedly until ctx ends. It pauses after each call that processes no items,
// or fewer than Loop.MinBatch.
func (c *runner) run(ctx context.Context) {
	idle, limit := cmp.Or(c.Idle, 100*time.Millisecond), cmp.Or(c.MaxBackoff, 10*time.Second)
	idleFailures, slowPolls := 0, 0
	for ctx.Err() == nil {
		began := c.config.Clock.Now()
		n, err := c.once()
		pause := time.Duration(0)
		// A partial failure causes no pause: one bad message must not slow down the others.
		switch {
		case n >= max(c.MinBatch, 1):
			idleFailures = 0
		case err != nil:
			idleFailures++
			pause = backoff.Doubling{Min: min(idle, limit), Max: limit}.After(idleFailures)
		default:
			idleFailures, pause = 0, idle
			if c.Passive {
				pause = 5 * time.Minute
			} else if c.Polls {
				pause = max(idle, min(pausePerPoll*c.config.Clock.Now().Sub(began), limit))
				slowPolls = c.countSlow(slowPolls, c.config.Clock.Now().Sub(began))
			}
		}
		if pause > 0 {
			jitter := time.Duration(entropy.Fraction(c.config.Rand) * float64(pause) / 4)
			c.pause(ctx, pause+jitter, err != nil)
		}
	}
}

// countSlow returns the number of consecutive empty polls that were slow, given that number before a
// poll that took d. It warns once per run of them.
func (c *runner) countSlow(before int, d time.Duration) int {
	if d < 100*time.Millisecond {
		return 0
	}
	if before == 5 {
		c.config.Logger.Warn("polls that find no work are slow; look for a long-running transaction "+
			"that keeps the database from removing deleted rows", "task", c.Name, "duration", d)
	}
	return before + 1
}

// once calls Loop.Step and logs whether it has started failing or has recovered. If it found work,
// once starts another goroutine for the loop, up to Loop.Concurrency.
func (c *runner) once() (int, error) {
	n, err := c.call(c.stepCtx)
	c.logHealth(n, err)
	if n > 0 {
		c.startHelper()
	}
	return n, err
}

func (c *runner) logHealth(n int, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch {
	case err != nil:
		c.failedAt = c.config.Clock.Now()
		if c.failures++; c.failures == 1 {
			c.config.Logger.Warn("background task failed; retrying", "task", c.Name, "error", err)
		}
	case c.failures > 0 && (n > 0 || c.config.Clock.Now().Sub(c.failedAt) >= quietPeriod):
		c.config.Logger.Info("background task recovered", "task", c.Name, "after_failures", c.failures)
		c.failures = 0
	}
}

func (c *runner) startHelper() {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.helpers+1 < c.Concurrency && c.ctx.Err() == nil {
		c.helpers++
		c.running.Add(1)
		go c.help()
	}
}

// help runs in an additional goroutine of the loop, and calls Loop.Step until that finds no work.
func (c *runner) help() {
	for c.ctx.Err() == nil {
		if n, _ := c.once(); n == 0 {
			break
		}
	}
	c.mu.Lock()
	c.helpers--
	c.mu.Unlock()
	c.running.Done()
}

// call runs l.Step. If that panics or calls runtime.Goexit, call panics with the loop's name.
func (l Loop) call(ctx context.Context) (int, error) {
	returned := false
	defer func() {
		if !returned {
			panic("worker: the Step function of loop " + l.Name + " panicked or called runtime.Goexit")
		}
	}()
	n, err := l.Step(ctx)
	returned = true
	return n, err
}
