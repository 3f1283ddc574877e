package retrytest

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/unwrap"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// Env is the environment of one unit test. Its clock stands still, and background work runs only
// during [Env.Drain] and [Env.Advance]. Except for Now, call its methods on the test's goroutine.
//
// Runner.Ensure does not wait here. It returns the code in-progress until Drain has finished the work.
type Env[Tx any] struct {
	// Client is the client on which to build the application. Do not call its Run method.
	Client *retryproof.Client[Tx]

	env *environment
}

// environment is the part of an [Env] that does not depend on the transaction type.
type environment struct {
	t        testing.TB
	tasks    func() []extend.Task
	control  *control.Service
	clock    *manualClock
	recorder *recorder
	topics   *topics
}

// New returns an environment whose keys, jobs, events and schedules are separate from those of every
// other, so parallel tests can share db. It does not delete its rows, so use a test database.
//
// At most one config is allowed. Its Service and Queue are replaced, and its Clock only sets the time
// at which the test begins. Its Logger defaults to the test's output. Each retryproof.Topic gets an
// in-memory queue too, so the queue that the application passes is not used, and may be nil.
func New[Tx any](t testing.TB, db store.Transactor[Tx], config ...retryproof.Config) *Env[Tx] {
	t.Helper()
	e, settings := newEnvironment(t, config)
	client, err := retryproof.New(db, settings)
	e.must(err)

	extend.AddObserver(client, e.recorder)
	e.attach(unwrap.Control(client), func() []extend.Task { return extend.Tasks(client) })
	return &Env[Tx]{Client: client, env: e}
}

// newEnvironment builds an environment with a manual clock and an in-memory queue. It also returns
// the configuration for the environment's client, based on the optional element of config.
func newEnvironment(t testing.TB, config []retryproof.Config) (*environment, retryproof.Config) {
	t.Helper()
	if len(config) > 1 {
		t.Fatal("retrytest: New takes at most one Config")
	}
	var settings retryproof.Config
	if len(config) == 1 {
		settings = config[0]
	}

	start := cmp.Or(settings.Clock, clock.System()).Now()
	e := &environment{t: t, clock: &manualClock{Clock: clock.System(), now: start}}
	e.recorder = &recorder{t: t}
	e.topics = &topics{clock: e.clock}

	settings.Service = uniqueService()
	settings.Queue = e.topics.open("")
	settings.Clock = e.clock
	if settings.Logger == nil {
		settings.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	}
	return e, settings
}

// attach connects a client to the environment. From then on, the client's background tasks run only
// when the test runs them, and the recorder sees what the client starts and publishes. It also turns
// off the manifest, the check for names that have changed between releases.
func (e *environment) attach(service *control.Service, tasks func() []extend.Task) {
	e.control, e.tasks = service, tasks
	service.Manifest.Off = true
	service.Recorder = e.recorder
	service.TopicQueue = func(name string) queue.Queue { return e.topics.open(name) }
	service.NoWaiting = true
	service.FirstBatch = func(batchSize int) int { return batchSize }
	tasks() // from here on, the client starts no background work by itself
}

// uniqueService returns a Config.Service that keeps the work of other tests out of this one.
func uniqueService() string { return "retrytest-" + entropy.Token(entropy.System()) }

func (e *environment) must(err error) {
	e.t.Helper()
	if err != nil {
		e.t.Fatalf("retrytest: %v", err)
	}
}

// Now returns the test's time, in UTC. Give it to the application in place of time.Now.
func (e *Env[Tx]) Now() time.Time { return e.env.clock.Now() }

// Drain runs all work that is due, and the work that this causes, until none is left: jobs,
// operations, sagas, subscribers and schedules. An attempt that fails does not fail the test; see
// [Env.Errors]. Its retry is due later, and needs [Env.Advance].
//
// A handler of SubscribeBatch gets the waiting messages together, up to its BatchSize.
func (e *Env[Tx]) Drain() {
	e.env.t.Helper()
	e.env.drain("")
}

// maxDrainRounds ends a test whose work keeps causing more work.
const maxDrainRounds = 10_000

// drain runs the tasks whose names start with prefix until they are idle, and reports whether they had work.
func (e *environment) drain(prefix string) (worked bool) {
	e.t.Helper()
	var busy []string
	for round := range maxDrainRounds {
		busy = e.runEachTask(prefix)
		if len(busy) == 0 {
			return round > 0
		}
	}
	e.t.Fatalf("retrytest: the tasks %q still have work after %d rounds; look for work that starts itself",
		busy, maxDrainRounds)
	return true
}

// runEachTask gives each task one turn, and returns the names of those that had work.
func (e *environment) runEachTask(prefix string) (busy []string) {
	for _, task := range e.tasks() {
		// Skip pruning. It covers all services in the database, and this test's clock may be far ahead,
		// so it would delete the rows of other tests.
		if strings.HasPrefix(task.Name, "prune") || !strings.HasPrefix(task.Name, prefix) {
			continue
		}

		// A subscriber's task leaves failed messages out of n, so also watch the number of deliveries.
		delivered := e.topics.delivered()
		n, err := task.RunOnce(e.t.Context())
		if err != nil {
			e.recorder.fail(task.Name, err)
		}
		if n > 0 || e.topics.delivered() > delivered {
			busy = append(busy, task.Name)
		}
	}
	return busy
}

// Advance lets d pass. It stops the clock whenever work is due and runs that as [Env.Drain] does, so
// one call covers a series of retries or scheduled times.
func (e *Env[Tx]) Advance(d time.Duration) {
	e.env.t.Helper()
	e.env.advance(d)
}

// advance moves the clock forward by d, and stops to run the work that falls due on the way. Work can
// be due and still unable to run, as behind a circuit breaker. It is then tried again after a pause,
// which doubles from a second up to a minute for as long as nothing runs.
func (e *environment) advance(d time.Duration) {
	e.t.Helper()
	if d < 0 {
		e.must(fmt.Errorf("cannot advance by the negative duration %v", d))
	}
	end := e.clock.Now().Add(d).Truncate(clock.Precision)
	e.drain("")

	for pause := time.Second; e.clock.Now().Before(end); {
		e.clock.moveTo(e.nextStop(end, pause))
		if e.drain("") {
			pause = time.Second
		} else {
			pause = min(2*pause, time.Minute)
		}
	}
}

// nextStop returns the next time at which work is due, or end if that is sooner. Work that is already
// due is being held back, as by a circuit breaker, and gets another chance after pause.
func (e *environment) nextStop(end time.Time, pause time.Duration) time.Time {
	e.t.Helper()
	now, stop := e.clock.Now(), end
	include := func(due time.Time) {
		if !due.After(now) {
			due = now.Add(pause)
		}
		if due.Before(stop) {
			stop = due
		}
	}

	for _, topic := range e.topics.all() {
		if due, ok := topic.NextDue(); ok {
			include(due)
		}
	}
	states := []scheduler.State{scheduler.Waiting, scheduler.Scheduled, scheduler.Retrying, scheduler.Running}
	for _, source := range e.control.Scheduler.Sources() {
		for _, state := range states {
			err := source.Each(e.t.Context(), state, func(earliest scheduler.Entry) bool {
				include(earliest.NextAt)
				return false // only the first entry is needed
			})
			e.must(err)
		}
	}
	return stop
}

// manualClock is a clock whose time the test sets. Timeouts take real time, because they bound real I/O.
type manualClock struct {
	clock.Clock

	mu  sync.Mutex
	now time.Time
}

func (c *manualClock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

// moveTo moves the clock forward to t, rounded up so that what is due at t can run.
func (c *manualClock) moveTo(t time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t.After(c.now) {
		c.now = t.Add(clock.Precision - 1).Truncate(clock.Precision).UTC()
	}
}

// Sleep moves the clock forward by d instead of waiting, so that a rate limit does not slow the test.
// It also sleeps for up to 10 ms of real time, because the caller may be waiting for a real database
// transaction to end.
func (c *manualClock) Sleep(ctx context.Context, d time.Duration) error {
	c.moveTo(c.Now().Add(d))
	return c.Clock.Sleep(ctx, min(d, 10*time.Millisecond))
}
