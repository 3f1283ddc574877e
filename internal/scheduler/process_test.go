package scheduler

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/restore"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var errDown = store.Unavailable(errors.New("connection refused"))

// A job is a row of work. A local one makes no call.
type job struct {
	id, queue   string
	local, done bool
	Item
}

var jobs = &Table[job]{
	Kind: "job",
	Table: store.NewTable("jobs", func(j *job, c *store.Columns) {
		store.Text(c, "id", &j.id)
		c.Key()
		c.Changes()
		store.Text(c, "queue", &j.queue)
		c.Bool("local", &j.local)
		c.Bool("done", &j.done)
		j.Columns(c)
	}, Index),
	Describe: func(j *job) (*Item, Work) { return &j.Item, Work{Service: "shop", Queue: j.queue, Done: j.done} },
}

// scriptedDB lets a test replace calls. An update has the name of its Op, and the others "read" and "list".
type scriptedDB struct {
	store.DB
	lineage string
	on      map[string]func(call func() error) error
	calls   atomic.Int64 // round trips: an update needs another for each row that it has not declared
}

func (db *scriptedDB) Lineage() string { return db.lineage }

func (db *scriptedDB) call(name string, call func() error) error {
	db.calls.Add(1)
	if replace := db.on[name]; replace != nil {
		return replace(call)
	}
	return call()
}

func (db *scriptedDB) Update(ctx context.Context, op store.Op) error {
	decide, runs := op.Decide, 0
	op.Decide = func(tx *store.Tx) error {
		if runs++; runs > 1 {
			db.calls.Add(1)
		}
		return decide(tx)
	}
	return db.call(op.Name, func() error { return db.DB.Update(context.WithoutCancel(ctx), op) })
}

func (db *scriptedDB) Read(ctx context.Context, keys ...store.Key) (rows []store.Row, err error) {
	err = db.call("read", func() error {
		rows, err = db.DB.Read(ctx, keys...)
		return err
	})
	return rows, err
}

func (db *scriptedDB) List(ctx context.Context, l store.List) (rows []store.Row, err error) {
	err = db.call("list", func() error {
		rows, err = db.DB.List(ctx, l)
		return err
	})
	return rows, err
}

func fail(func() error) error { return errDown }

func loseAck(call func() error) error { return store.Unconfirmed(call()) }

// A process is one replica on a manual clock. Nothing runs in it until the test takes a step.
type process struct {
	*testing.T
	*Scheduler
	clock  *clocktest.Clock
	db     *scriptedDB
	offers int // of places
}

func newProcess(t *testing.T) *process {
	first := &process{T: t, clock: clocktest.New(epoch), db: &scriptedDB{DB: memory.New()}}
	return first.replica()
}

// replica returns another process with the same database and clock.
func (p *process) replica() *process {
	db := &scriptedDB{DB: p.db.DB, on: map[string]func(func() error) error{}}
	r := &process{T: p.T, clock: p.clock, db: db}
	r.Scheduler = &Scheduler{
		DB:          db,
		Service:     "shop",
		Skew:        time.Second,
		Clock:       p.clock,
		Rand:        entropy.System(),
		Logger:      slog.New(slog.DiscardHandler),
		Tasks:       new(worker.Group),
		OfferPlaces: func(string) { r.offers++ },
	}
	r.Restore = &restore.Gate{DB: db, Row: r.DatabaseRow(), Clock: p.clock, Logger: r.Logger, Tasks: r.Tasks}
	return r
}

// queue adds a queue whose attempts succeed. Unless places is zero, it shares the limit "model".
func (p *process) queue(name string, places int) *Queue[job] {
	q := &Queue[job]{
		Scheduler:   p.Scheduler,
		Table:       jobs,
		Name:        name,
		Timeout:     10 * time.Second,
		Concurrency: 8,
		Fixed:       true,
		Limit:       Limit{Name: "model", Max: places},
		Local:       func(j *job, _ time.Time) bool { return j.local },
		Calls:       func(j *job) bool { return !j.local },
	}
	q.Run = func(ctx context.Context, held *job) Result {
		_, err := q.Update(ctx, "finish", held, func(tx *store.Tx, j *job, now time.Time) {
			j.done = true
			jobs.Save(tx, j, now)
		})
		return Result{Succeeded: true, Err: err}
	}
	q.Add(name, time.Second)
	return q
}

// enqueue stores n due jobs.
func (p *process) enqueue(q *Queue[job], n int, local bool) {
	p.Helper()
	p.must(p.db.DB.Update(p.Context(), store.Op{Decide: func(tx *store.Tx) error {
		for range n {
			jobs.SaveNew(tx, &job{id: fmt.Sprint(tx.Stamp()), queue: q.Name, local: local}, p.clock.Now())
		}
		return nil
	}}))
}

// turn takes a single turn, and waits for its attempts.
func (p *process) turn(q *Queue[job]) (started int, _ error) {
	return worker.Once(p.Context(), p.clock, q.RunOnce)
}

func (p *process) wantTurn(q *Queue[job], started int) {
	p.Helper()
	if got, err := p.turn(q); got != started || err != nil {
		p.Fatalf("the turn started %d attempts, %v; want %d", got, err, started)
	}
}

func (p *process) wantFailedTurn(q *Queue[job]) {
	p.Helper()
	if got, err := p.turn(q); got != 0 || err == nil {
		p.Fatalf("the turn started %d attempts, %v; want an error", got, err)
	}
}

// queries returns how many calls of the database f makes.
func (p *process) queries(f func()) int64 {
	before := p.db.calls.Load()
	f()
	return p.db.calls.Load() - before
}

func (p *process) must(err error) {
	p.Helper()
	if err != nil {
		p.Fatal(err)
	}
}

func equal[T comparable](t testing.TB, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// inLoop calls step as a background task would, and waits for the attempts that it starts.
func inLoop(step func(context.Context)) {
	ctx, stop := context.WithCancel(context.Background())
	worker.Run(ctx, worker.Config{Clock: clocktest.New(epoch)}, worker.Loop{
		Wake:        new(worker.Signal),
		CallTimeout: time.Hour,
		Step: func(ctx context.Context) (int, error) {
			defer stop()
			step(ctx)
			return 1, nil
		},
	})
}

// never is the result of [nextWake] for a task that sleeps until its poll.
const never = time.Duration(-1)

// nextWake returns how long a task with the signal would sleep now, and resets the signal.
func nextWake(signal *worker.Signal) time.Duration {
	ctx, stop := context.WithCancel(context.Background())
	clock := clocktest.New(epoch)
	steps := 0
	worker.Run(ctx, worker.Config{Clock: clock}, worker.Loop{
		Wake:     signal,
		Idle:     time.Hour,
		MinBatch: 1,
		Step: func(context.Context) (int, error) {
			if steps++; steps == 1 {
				return 0, nil
			}
			stop()
			return math.MaxInt, nil
		},
	})

	*signal = worker.Signal{}
	if slept := clock.Now().Sub(epoch); slept < time.Hour {
		return slept
	}
	return never
}
