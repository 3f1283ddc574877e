package exhaustive

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/buffered"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/unwrap"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var errFault = errors.New("injected fault")

// A process is one replica of the application.
type process struct {
	w       *world
	release release
	dead    bool // it has crashed, so nothing that its code still does has any effect

	client *retryproof.Client[store.DB]
	op     *retryproof.Runner[store.DB, string, string, string]
	job    *retryproof.Job[store.DB, string]
	tasks  []extend.Task
}

func (w *world) newProcess(r release) *process {
	p := &process{w: w, release: r}
	p.client = must(retryproof.New(&connection{w.store, p}, retryproof.Config{
		Service: "shop",
		Clock:   processClock{w.clock, p},
		Rand:    w,
		Logger:  slog.New(slog.DiscardHandler),
	}))
	unwrap.Control(p.client).NoWaiting = true // as in package retrytest: Ensure returns instead of blocking

	if r.repeat == job {
		work := func(ctx context.Context, in string) error {
			_, err := p.call(ctx, "", in)
			return err
		}
		p.job = must(retryproof.DefineJob(p.client, "pay", work, retryproof.JobConfig{MaxAttempts: copies}))
	} else {
		p.op = must(retryproof.Define(p.client, "pay", p.operation()))
	}
	p.tasks = extend.Tasks(p.client)
	return p
}

func (p *process) operation() retryproof.Operation[store.DB, string, string, string] {
	op := retryproof.Operation[store.DB, string, string, string]{
		Call:      p.call,
		Repeat:    retryproof.Never(),
		SendsOnce: true,
		Reference: func(reply string) string { return reply },
		Commit: func(_ context.Context, _ store.DB, _, reply string) (string, error) {
			if !p.dead && p.w.pickOf(failedHook) != "" {
				return "", errFault
			}
			return reply, nil
		},
	}

	switch p.release.repeat {
	case within:
		op.Repeat = retryproof.Within(window)
	case upTo:
		op.Repeat = retryproof.UpTo(copies)
	}
	if p.release.search != noSearch {
		op.Lookup = p.search
	}
	if p.release.search == withLag {
		op.SearchLag = lag
	}
	return op
}

func (p *process) console() *admin.Admin { return admin.New(p.client) }

// step runs one turn of a background task, if the process has it, and returns how much it has done.
func (p *process) step(name string) int {
	for i := range p.tasks {
		if p.tasks[i].Name == name {
			n, _ := p.tasks[i].RunOnce(context.Background()) // faults cause errors, and only the books judge
			return n
		}
	}
	return 0
}

// mayStop is a point at which the process can crash or freeze.
func (p *process) mayStop() {
	switch p.w.pickOf(crash, shortStall, longStall) {
	case crash:
		p.dead = true
		p.w.abandonCall()
	case shortStall:
		p.freeze(1)
	case longStall:
		p.freeze(maxAttempts)
	}
}

// freeze lets another process make up to the given number of attempts before p goes on.
func (p *process) freeze(attempts int) {
	w := p.w
	w.abandonCall()
	if w.process == p {
		w.process = w.newProcess(p.release)
	}

	w.run(attempts)
	w.stir()
	w.note("the frozen process resumes")
}

// processClock keeps a process on the test's goroutine.
type processClock struct {
	*clocktest.Clock
	p *process
}

func (processClock) Go(f func()) { f() }

// AfterFunc never calls f. Its users renew leases and mark calls that hang, and a call here takes time
// only if it times out or its process is frozen.
func (processClock) AfterFunc(time.Duration, func()) (stop func() bool) {
	return func() bool { return true }
}

func (processClock) Wait(ctx context.Context) {
	if ctx.Err() == nil {
		panic("the library waits for another goroutine, and this test has only one")
	}
}

func (c processClock) Sleep(ctx context.Context, d time.Duration) error {
	if c.p.dead {
		return errFault
	}
	return c.Clock.Sleep(ctx, d)
}

// A commit is an entry in the database's log, from which a failover can undo it.
type commit struct {
	undo     []store.Write
	ofRecord bool

	// standby reports that a failover may go back to just before this commit.
	standby bool
}

// connection is a process's view of the database. It logs each commit, and injects faults into those
// that change the record.
type connection struct {
	*memory.Store
	p *process
}

func (c *connection) Lineage() string { return core.NewLineage(strconv.Itoa(1+c.p.w.had[failover]), 0) }

func (c *connection) Update(ctx context.Context, op store.Op) error {
	return store.Run(ctx, &c.Instance, op, func(ctx context.Context) (store.Session, error) {
		return session{c.Session(), c}, c.check(ctx)
	})
}

func (c *connection) Transact(ctx context.Context, _ store.TxOptions, fn func(context.Context, store.DB) error) error {
	if err := c.check(ctx); err != nil {
		return err
	}

	// No other process runs during a transaction, so its reads need no check.
	run := func(tx store.DB) error { return fn(store.ContextWithTx(ctx, c.Store, tx), tx) }
	return buffered.Transact(c.Store, &c.Instance, run, func(_ map[store.Key]store.Row, writes []store.Write) error {
		return c.commit(ctx, writes)
	})
}

func (c *connection) check(ctx context.Context) error {
	if c.p.dead {
		return store.Unavailable(errFault)
	}
	if err := context.Cause(ctx); err != nil {
		return store.Unavailable(err)
	}
	return nil
}

func (c *connection) commit(ctx context.Context, writes []store.Write) error {
	if err := c.check(ctx); err != nil || len(writes) == 0 {
		return err
	}

	w := c.p.w
	ofRecord := slices.ContainsFunc(writes, func(write store.Write) bool { return write.Key.Table.Name == "operations" })
	var f fault
	if ofRecord {
		f = w.pickOf(failedCommit, lostAck)
	}
	if f == failedCommit {
		return store.Unavailable(errFault)
	}

	undo := make([]store.Write, len(writes))
	for i, write := range writes {
		undo[i] = store.Write{Key: write.Key, Row: must(c.Session().Read(ctx, []store.Key{write.Key}))[0]}
	}
	if err := c.Session().Write(ctx, writes); err != nil {
		return err
	}
	w.log = append(w.log, commit{undo: undo, ofRecord: ofRecord, standby: ofRecord && !w.quiet})

	if ofRecord {
		w.changes++
		w.version++
		w.note("the record is written")
		c.p.mayStop()
	}
	if f == lostAck || c.p.dead {
		return store.Unconfirmed(errFault)
	}
	return nil
}

type session struct {
	store.Session
	c *connection
}

func (s session) Write(ctx context.Context, writes []store.Write) error {
	return s.c.commit(ctx, writes)
}
