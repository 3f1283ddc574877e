package retryproof

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/budget"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/periodic"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
)

// Client runs idempotent work in the application's database. Tx is the driver's transaction type,
// such as pgx.Tx or *sql.Tx.
//
// A Client is safe for concurrent use, and any number of processes may share one database.
type Client[Tx any] struct {
	db     store.Transactor[Tx]
	config Config
	tasks  worker.Group
	budget *budget.Budget

	keyring  core.Keyring
	manifest *manifest.Keeper

	region string // the part of Config.Service after "@", if any
	fence  fence  // nil unless there is a Region and callers have homes

	control   *control.Service // carries out the operator actions submitted through package admin
	observers atomic.Pointer[[]Observer]

	// running holds the IDs of the Once calls in progress in this process. A concurrent duplicate
	// finds its ID here and starts no transaction, so a burst of duplicates does not exhaust the
	// connection pool.
	running sync.Map //nolint:forbidigo // never iterated

	// published is set by Publish. It is cleared when warnIfUnsent logs that events have no
	// destination, so that the warning repeats only after another Publish.
	published atomic.Bool

	eventIDs core.EventIDs

	// stepped is set once the program controls both the time and the tasks, as a simulation does.
	stepped atomic.Bool

	subscribed atomic.Int64 // the number of subscriptions that createSubscriptions has created

	wakeRelay *worker.Signal
	unsent    worker.Shortlist[string] // the ordering groups that the relay should look at
	local     *outbox.Queue            // stores the subscriptions and, if Config.Queue is nil, their messages

	mu         sync.Mutex
	operations map[string]bool
	consumers  map[string]*subscription // by name and by former name
	jobs       []*periodic.Job
}

// New returns a client on db, which comes from a driver such as store/postgres or store/sqlite.
// It performs no I/O. The error names every invalid field of config.
func New[Tx any](db store.Transactor[Tx], config Config) (*Client[Tx], error) {
	config = config.withDefaults()
	err := errors.Join(
		require(db != nil, "db is required"),
		checkSharding(db, config),
		checkStrongClaims(config),
		config.validate(),
	)
	if err != nil {
		return nil, err
	}

	c := &Client[Tx]{
		db:         db,
		config:     config,
		keyring:    core.NewKeyring(config.FingerprintSecrets),
		local:      &outbox.Queue{DB: db, Service: config.Service, Clock: config.Clock, Rand: config.Rand},
		operations: map[string]bool{},
		consumers:  map[string]*subscription{},
	}
	if err := c.initRegion(); err != nil {
		return nil, err
	}

	c.budget = c.newBudget()
	c.AddObserver(config.Observer)
	c.initManifest()
	c.initControl()
	c.wakeRelay = c.control.Scheduler.Signal("outbox", config.Service)
	c.unsent.Wake = c.wakeRelay
	c.control.Scheduler.EachShard("prune", nil, func(shard *scheduler.Scheduler) {
		step := func(ctx context.Context) (int, error) { return c.prune(ctx, shard.DB) }
		shard.AddTask(worker.Loop{Name: "prune", Idle: pruneInterval(db), MinBatch: minPruned, Step: step})
	})
	c.tasks.Add(worker.Loop{Name: "subscriptions", Idle: time.Minute, Step: c.checkSubscriptions})

	if config.Queue != nil {
		c.addRelays()
	}
	return c, nil
}

// Tables returns the schemas of the library's tables. Drivers use it to create and check them.
func Tables() []*store.Schema {
	return slices.Concat(engine.Tables(), control.Tables(), manifest.Tables(), outbox.Tables(), inbox.Tables(), periodic.Tables())
}

// Config returns the client's configuration with defaults applied.
func (c *Client[Tx]) Config() Config { return c.config }

// DB returns the database that was passed to [New].
func (c *Client[Tx]) DB() store.Transactor[Tx] { return c.db }

// Run performs the client's background work until ctx is canceled: it relays events, handles
// subscriptions, recovers operations and deletes expired rows. Call it in every replica, after defining
// the operations and subscriptions. One that is added later runs too, but until then it looks removed.
//
// Failed steps are logged and retried. On cancellation, Run starts no more calls and gives back the
// work that it has claimed but not begun. Running calls may use their timeout and store their results,
// and other steps get 10 seconds. Config.ShutdownTimeout shortens both. Then Run returns nil.
//
// Run returns an error only if it is already running, or one that wraps [ErrUnsafeRelease]. The program
// should then exit. It waits for a database that is down.
func (c *Client[Tx]) Run(ctx context.Context) error {
	return c.tasks.Run(ctx, worker.Config{
		ShutdownTimeout: c.config.ShutdownTimeout,
		Clock:           c.config.Clock,
		Rand:            c.config.Rand,
		Logger:          c.config.Logger,
	})
}

// Task is background work that [Client.Run] repeats.
type Task struct {
	// Name identifies the task in logs. The client's own tasks are:
	//
	//	admin                   runs the actions that operators have queued
	//	check                   runs the function of RequireCheck
	//	heartbeat               watches the database for Config.Topology.LosslessFailovers
	//	manifest                compares the names with earlier releases, and marks them as running
	//	prune                   deletes expired rows
	//	subscriptions           marks subscriptions as live, and reports abandoned ones
	//	relay                   sends outbox events
	//	queue                   finds the messages that wait in the database
	//	poll:<kind>             wakes the tasks that have due work
	//	results:<operation>     stores the results of calls that the database did not take at first
	//	recover:<operation>     runs started operations and resolves unknown outcomes
	//	lookups:<operation>     resumes the unknown outcomes of a release that had no Lookup
	//	consume:<subscription>  handles messages
	//	schedule:<name>         runs a job of Client.Every
	//
	// On a sharded database, most have a copy for each shard, such as "relay@shop:-80".
	Name string

	// RunOnce does a bounded amount of work and returns the number of items processed. It runs in
	// every replica. For work that must happen once per period, use [Client.Every].
	RunOnce func(ctx context.Context) (int, error)

	// Drain makes a call that has processed items be followed by the next one immediately. Set it only
	// if RunOnce works off a backlog, and returns 0 once that is empty. Without it, the count is ignored.
	Drain bool

	// Interval is the pause between two calls of RunOnce, plus up to 25% of jitter.
	// Errors are retried after at most about 10 seconds. Defaults to 1 second.
	Interval time.Duration

	// Timeout limits one call of RunOnce by [Client.Run]. Transactions in that call are still
	// limited by Config.Timeout. Defaults to 10 minutes.
	Timeout time.Duration

	// Concurrency is the maximum number of concurrent calls of RunOnce while there is work.
	// More than one requires Drain. Defaults to 1.
	Concurrency int

	loop worker.Loop // the rest of the schedule, if the task came from Client.Tasks
}

// AddTask adds background work to [Client.Run]: the application's own, or a task of another client.
func (c *Client[Tx]) AddTask(t Task) error {
	err := errors.Join(
		require(t.Name != "", "Task.Name is required"),
		require(t.RunOnce != nil, "Task.RunOnce is required"),
		notNegative("Task.Interval", t.Interval),
		notNegative("Task.Timeout", t.Timeout),
		notNegative("Task.Concurrency", t.Concurrency),
		require(t.Drain || t.Concurrency <= 1, "Task.Concurrency requires Task.Drain"),
	)
	if err != nil {
		return err
	}

	loop := t.loop
	loop.Name = t.Name
	loop.Step = t.RunOnce
	loop.Concurrency = t.Concurrency
	if t.loop.Step == nil { // a client's own tasks take their connections themselves
		loop.Step = t.step
	}
	loop.Idle = cmp.Or(t.Interval, time.Second)
	loop.Timeout = cmp.Or(t.Timeout, 10*time.Minute)
	c.tasks.Add(loop)
	return nil
}

// step runs one of the application's tasks.
func (t Task) step(ctx context.Context) (int, error) {
	n, err := t.RunOnce(context.WithValue(ctx, taskKey{}, t.Name))
	if !t.Drain { // a count that never reaches zero would make the loop spin
		return 0, err
	}
	return n, err
}

// Tasks returns the background tasks that [Client.Run] executes. Programs without a long-running
// process, such as tests and AWS Lambda functions, call each task's RunOnce instead of Run.
//
// RunOnce is one turn of the loop that Run repeats. It starts as many due calls as may run
// concurrently, waits for them, and returns their number. Call it until it returns 0.
//
// Outside Run, the client starts a goroutine to store a reply of [Runner.Do] that the database did not
// take at first. A test that sets Config.Clock and calls Tasks decides when that happens: it must run
// the "results" tasks itself.
func (c *Client[Tx]) Tasks() []Task {
	c.stepped.Store(c.config.Clock != clock.System())

	var tasks []Task
	for _, l := range c.tasks.Loops() {
		tasks = append(tasks, Task{
			Name:        l.Name,
			RunOnce:     func(ctx context.Context) (int, error) { return worker.Once(ctx, c.config.Clock, l.Step) },
			Drain:       true,
			Interval:    l.Idle,
			Timeout:     l.Timeout,
			Concurrency: max(l.Concurrency, 1),
			loop:        l,
		})
	}
	return tasks
}

// tasksRun reports whether the background tasks can be relied on to run in this process.
func (c *Client[Tx]) tasksRun() bool { return c.stepped.Load() || c.tasks.Running() }

// failingTasks implements admin.Admin.FailingTasks.
func (c *Client[Tx]) failingTasks(d time.Duration) []string {
	since := c.config.Clock.Now().Add(-d)
	names := c.tasks.Failing(since)

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, job := range c.jobs {
		if job.FailingSince(since) {
			names = append(names, job.Task())
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// minPruned is the number of expired rows that one pass of the "prune" task must delete for the
// next pass to start immediately. After fewer, the task pauses, so that it does not delete a steady
// trickle of rows a few at a time.
const minPruned = 500

// pruneInterval returns the pause between passes of the "prune" task, each of which queries every table.
func pruneInterval(db store.DB) time.Duration {
	if _, metered := core.As[store.Metered](db); metered {
		return 10 * time.Minute
	}
	return time.Minute
}

func (c *Client[Tx]) prune(ctx context.Context, db store.DB) (int, error) {
	ctx, cancel := c.config.Clock.WithTimeout(ctx, time.Minute)
	defer cancel()

	now, tables := c.config.Clock.Now(), Tables()
	var keys []store.Key
	var keysErr error

	// Regions share the table of records. Each deletes only its own, because a replicated delete could
	// remove a record that the owner has written since.
	if c.region != "" {
		tables = slices.DeleteFunc(tables, func(t *store.Schema) bool { return t == engine.RecordsTable() })
		keys, keysErr = c.pruneOwnKeys(ctx, db, now)
	}

	n, err := store.Prune(ctx, db, now, tables, nil)
	n, err = n+len(keys), errors.Join(err, keysErr)

	// These checks run only on the pass before a pause, not on each pass through a backlog.
	if n < minPruned && err == nil {
		err = errors.Join(c.warnIfUnsent(ctx), c.control.ReportAbandoned(ctx))
	}
	return n, err
}

// bound applies Config.Timeout to a context that has no deadline.
func (c *Client[Tx]) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return c.config.Clock.WithTimeout(ctx, c.config.Timeout)
}
